package isolation

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/config/podnet"
)

// cniVersion is the CNI version of the pod network's configuration.
const cniVersion = "1.0.0"

// maxRequest bounds the configuration on standard input, which has about a kilobyte.
const maxRequest = 1 << 20

// Plugin serves one call of a chained CNI plug-in (CNI specification 1.0, section 2). It writes the result or the error
// to out, and also returns the error.
func Plugin(ctx context.Context, t *Table, getenv func(string) string, in io.Reader, out io.Writer) error {
	result, err := t.serve(ctx, getenv, in)
	if err != nil {
		const internalError = 999 // from 100 on, codes are the plug-in's own
		// A struct of strings and an integer always marshals.
		result, _ = json.Marshal(struct {
			Version string `json:"cniVersion"`
			Code    int    `json:"code"`
			Message string `json:"msg"`
		}{cniVersion, internalError, "tenant isolation: " + err.Error()})
	}
	_, writeErr := out.Write(result)
	return errors.Join(err, writeErr)
}

// serve runs the CNI command in the environment, and returns its result. ADD returns the previous plug-in's result unchanged.
func (t *Table) serve(ctx context.Context, getenv func(string) string, in io.Reader) ([]byte, error) {
	switch command, id := getenv("CNI_COMMAND"), getenv("CNI_CONTAINERID"); command {
	case "VERSION":
		return fmt.Appendf(nil, `{"cniVersion":%[1]q,"supportedVersions":[%[1]q]}`, cniVersion), nil
	case "CHECK": // the plug-in verifies nothing, and always reports success
		return nil, nil
	case "DEL":
		return nil, t.remove(ctx, id)
	case "ADD":
		var request struct{ PrevResult json.RawMessage }
		if err := json.NewDecoder(io.LimitReader(in, maxRequest)).Decode(&request); err != nil {
			return nil, fmt.Errorf("read the configuration: %w", err)
		}
		return request.PrevResult, t.add(ctx, id, getenv("CNI_ARGS"), request.PrevResult)
	default:
		return nil, fmt.Errorf("CNI_COMMAND %q: want ADD, DEL, CHECK or VERSION", command)
	}
}

// add records the pod of a new sandbox and loads its rules, if the pod belongs to a tenant. For any pod, add forgets the
// earlier pods that had one of its addresses. args is CNI_ARGS, and previous is the result of the previous plug-in.
func (t *Table) add(ctx context.Context, id, args string, previous []byte) error {
	pod, err := parsePod(previous)
	if err != nil {
		return err
	}
	for arg := range strings.SplitSeq(args, ";") {
		if namespace, ok := strings.CutPrefix(arg, "K8S_POD_NAMESPACE="); ok {
			pod.Namespace = namespace
			break
		}
	}
	if pod.Namespace == "" {
		return errors.New("CNI_ARGS has no K8S_POD_NAMESPACE")
	}
	// The runtime may have lost a sandbox without calling DEL. The address of that sandbox may then belong to the new pod.
	replaced := func(_ string, old Pod) bool {
		return slices.ContainsFunc(old.Addresses, func(a netip.Addr) bool { return slices.Contains(pod.Addresses, a) })
	}
	// A pod outside the tenants gets no rules, and must not inherit the rules of its address from a lost sandbox.
	if !strings.HasPrefix(pod.Namespace, NamespacePrefix) {
		return t.removeFunc(ctx, replaced)
	}
	return t.updateAndNotify(ctx, func(s *state) {
		maps.DeleteFunc(s.Pods, replaced)
		s.Pods[id] = pod
		s.Loaded = "" // forces a load: the pod must not start if another program has removed the rules
	})
}

// remove forgets a sandbox and removes its rules. That is safe, because the sandbox's processes have ended before DEL.
func (t *Table) remove(ctx context.Context, id string) error {
	return t.removeFunc(ctx, func(other string, _ Pod) bool { return other == id })
}

// removeFunc forgets the pods that match. It does not touch the kernel if no pod matches, so that pods outside tenants
// start and stop without nft.
func (t *Table) removeFunc(ctx context.Context, match func(id string, p Pod) bool) error {
	s, err := t.read()
	if err != nil {
		return err
	}
	for id, p := range s.Pods {
		if match(id, p) {
			return t.updateAndNotify(ctx, func(s *state) { maps.DeleteFunc(s.Pods, match) })
		}
	}
	return nil
}

// updateAndNotify updates the table, and then wakes the daemon with a datagram. Errors of that notification are ignored,
// because the daemon reads the state again within repairInterval.
func (t *Table) updateAndNotify(ctx context.Context, change func(*state)) error {
	_, err := t.update(ctx, change)
	if conn, err := new(net.Dialer).DialContext(ctx, "unixgram", t.socket()); err == nil {
		_ = conn.SetDeadline(time.Now().Add(100 * time.Millisecond))
		_, _ = conn.Write([]byte{0})
		_ = conn.Close()
	}
	return err
}

// portForm matches the interface names that need no escaping in a rule.
var portForm = regexp.MustCompile(`^[A-Za-z0-9_.-]{1,15}$`)

// parsePod reads a pod's veth pair and addresses from the result of the CNI plug-in "bridge". That result lists three
// interfaces: the bridge, and both ends of the veth pair.
func parsePod(result []byte) (Pod, error) {
	var r struct {
		Interfaces []struct{ Name, MAC, Sandbox string }
		IPs        []struct{ Address netip.Prefix }
	}
	var p Pod
	if err := json.Unmarshal(result, &r); err != nil {
		return p, fmt.Errorf("read prevResult: %w", err)
	}
	for _, i := range r.Interfaces {
		switch mac, _ := net.ParseMAC(i.MAC); { // an invalid MAC address has the length 0
		case i.Sandbox != "" && len(mac) == 6: // the pod's end
			p.MAC = mac.String()
		case i.Sandbox == "" && i.Name != podnet.Bridge: // the node's end
			p.Port = i.Name
		}
	}
	for _, ip := range r.IPs {
		if ip.Address.IsValid() {
			p.Addresses = append(p.Addresses, ip.Address.Addr().Unmap())
		}
	}
	if !portForm.MatchString(p.Port) || p.MAC == "" || len(p.Addresses) == 0 {
		return p, errors.New("prevResult lacks the pod's veth pair or its addresses")
	}
	return p, nil
}

package verify

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
)

// nodeCheck verifies one node.
type nodeCheck struct {
	api           *kube.Client
	addons        *addons    // tells whether an administrator has removed kube-proxy
	name, address string     // the node's name and its IP address
	secondAddress netip.Addr // the node's address of the other family, in a dual-stack cluster
	endpoint      string     // the API endpoint, NAME:PORT
	wantReady     bool       // the node must be Ready; false if kubeinit installs no pod network
}

// run checks the Node object, and then the paths between the node and the control planes in both directions.
func (n *nodeCheck) run(ctx context.Context, h host.Host) error {
	plane, err := n.api.ReadyControlPlane(ctx)
	if err != nil {
		return fmt.Errorf("node %s: %w", n.name, err)
	}
	if err := n.registered(ctx, plane); err != nil {
		return err
	}
	return errors.Join(n.kubeletReachable(ctx, plane), n.apiReachable(ctx, h))
}

// registered checks that the Node object exists, has the node's addresses and, with wantReady, is Ready. It runs kubectl
// on the control plane plane. A wrong address is a permanent error; the caller retries after any other error.
func (n *nodeCheck) registered(ctx context.Context, plane host.Host) error {
	c := kube.Kubectl("get", "node", n.name, "--ignore-not-found", "-o", "json")
	out, err := plane.Run(ctx, c)
	if err != nil {
		return fmt.Errorf("node %s: %w", n.name, err)
	}
	// Each error ends with the command that has shown the problem, and the host of that command.
	source := fmt.Sprintf("(%s: %s)", plane.Name(), strings.Join(c.Args, " "))
	if strings.TrimSpace(out.Stdout) == "" {
		return fmt.Errorf("node %s is not registered %s", n.name, source)
	}
	var node kubeobj.Node
	if err := json.Unmarshal([]byte(out.Stdout), &node); err != nil {
		return fmt.Errorf("node %s: %w %s", n.name, err, source)
	}
	var addresses []string
	for _, a := range node.Status.Addresses {
		if a.Type == "InternalIP" {
			addresses = append(addresses, a.Address)
		}
	}
	want := []string{n.address}
	if n.secondAddress.IsValid() {
		want = append(want, n.secondAddress.String())
	}
	if len(addresses) > 0 && !slices.Equal(addresses, want) {
		err := fmt.Errorf("node %s has InternalIP %s, want %s %s", n.name, strings.Join(addresses, ", "), strings.Join(want, ", "), source)
		return &permanentError{cli.Hint(err, "kubeinit reset -f FILE "+n.name+", then apply")}
	}
	ready, known := node.Status.Conditions.Readiness()
	if known && ready.Status != "True" && n.wantReady {
		err := fmt.Errorf("node %s is not ready: %s: %s %s", n.name, ready.Reason, ready.Message, source)
		return cli.Hint(err, "on "+n.name+": journalctl -u kubelet")
	}
	if !known || len(addresses) == 0 {
		return fmt.Errorf("node %s has not reported yet %s", n.name, source)
	}
	return nil
}

// kubeletReachable checks the path from the API servers to the node's kubelet, with three requests: health, logs and
// exec. The last two use the node's pod of kube-proxy, and are skipped if an administrator has removed kube-proxy.
func (n *nodeCheck) kubeletReachable(ctx context.Context, plane host.Host) error {
	// try runs kubectl on the control plane, and fails unless the output contains want.
	try := func(what, want string, args ...string) error {
		c := kube.Kubectl(args...)
		out, err := plane.Run(ctx, c)
		if err == nil && !strings.Contains(out.Stdout, want) {
			err = fmt.Errorf("%s: %s: got %q, want %q", plane.Name(), strings.Join(c.Args, " "), strings.TrimSpace(out.Stdout), want)
		}
		if err != nil {
			return fmt.Errorf("node %s: %s: %w", n.name, what, err)
		}
		return nil
	}
	if err := try("kubelet", "ok", "get", "--raw", "/api/v1/nodes/"+n.name+"/proxy/healthz"); err != nil {
		return cli.Hint(err, "the control planes must reach port 10250 of "+n.address+": kubeinit check")
	}
	c := kube.Kubectl("-n", "kube-system", "get", "pods", "-l", "k8s-app=kube-proxy", "--field-selector", "spec.nodeName="+n.name+",status.phase=Running", "-o", "name")
	out, err := plane.Run(ctx, c)
	if err != nil {
		return fmt.Errorf("node %s: %w", n.name, err)
	}
	pods := strings.Fields(out.Stdout)
	if len(pods) == 0 && n.addons.removed(ctx, kube.KubeProxy) {
		return nil
	}
	if len(pods) == 0 {
		return fmt.Errorf("node %s: kube-proxy does not run there (%s: %s)", n.name, plane.Name(), strings.Join(c.Args, " "))
	}
	logs := try("logs", "", "-n", "kube-system", "logs", pods[0], "--tail", "1")
	exec := try("exec", "Kubernetes v", "-n", "kube-system", "exec", pods[0], "--", "/usr/local/bin/kube-proxy", "--version")
	return cli.Hint(errors.Join(logs, exec), "the kubelet answers, so check whether the container runs: kubectl -n kube-system describe "+pods[0])
}

// apiReachable checks the path from the node to the API, by the endpoint's name. The command has --server, because the
// kubelet.conf of a control plane may name the host's own API server instead.
func (n *nodeCheck) apiReachable(ctx context.Context, h host.Host) error {
	_, err := h.Run(ctx, host.Command{Args: []string{
		"kubectl", "--kubeconfig", "/etc/kubernetes/kubelet.conf", "--server", "https://" + n.endpoint, "--request-timeout", "15s", "get", "--raw", "/readyz",
	}})
	if err != nil {
		return fmt.Errorf("node %s: the API at %s: %w", n.name, n.endpoint, err)
	}
	return nil
}

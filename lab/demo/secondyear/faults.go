package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/lab/demo/harness/kubeharness"
)

// A fault is something that happens to a cluster, with the finding that must name it.
type fault struct {
	name     string
	inject   func(context.Context, *suite) error
	id, text string // the finding has this ID, and this in its text
}

// script is a fault that a shell script causes on a host.
func script(host, text string) func(context.Context, *suite) error {
	return func(ctx context.Context, s *suite) error {
		_, err := s.on(ctx, host, text)
		return err
	}
}

// fillEtcd writes revisions of a large object until etcd refuses.
const fillEtcd = `for i in $(seq 200); do
	head -c 700000 /dev/urandom >/tmp/filler
	kubectl create configmap filler --from-file=/tmp/filler >/dev/null 2>/tmp/refusal || break
	kubectl delete configmap filler >/dev/null 2>/tmp/refusal || break
done
grep 'space exceeded' /tmp/refusal; rm /tmp/filler /tmp/refusal`

// removeFirewall takes away the firewall that a fault has added, which is not kubeinit's to remove.
const removeFirewall = "iptables -P FORWARD ACCEPT; nft delete table ip filter"

var faults = []fault{
	{"a kubelet is stopped", script("node01", "systemctl stop kubelet"), "unit-down", "kubelet.service"},
	{"containerd is disabled", script("node01", "systemctl disable --now containerd"), "unit-down", "containerd.service"},
	{"an API proxy is stopped", script("master03", "systemctl stop kubeinit-apiproxy"), "unit-down", "kubeinit-apiproxy.service"},
	{"the renewal timer is disabled", script("master02", "systemctl disable --now kubeinit-certs.timer"), "unit-down", "kubeinit-certs.timer"},
	{"backups have stopped", script("master03", ageBackups), "backup-overdue", "master03"},
	{"a backup is truncated", script("master01", "truncate -s 1000 "+backupDir+"/planet-*.age"), "backup-overdue", "master01"},
	{"a firewall drops forwarded packets", script("master03", "iptables -P FORWARD DROP"), "firewall-forward-drop", "master03"},
	{"IP forwarding is switched off", script("node01", "sysctl -qw net.ipv4.ip_forward=0"), "pod-network", "node01"},
	{"the standby gateway loses the pod routes", script("gw20a", "meshd routeset delete kubeinit-planet"), "pod-network", "gw20a"},
	{"a scheduler's manifest is deleted", script("master02", "rm /etc/kubernetes/manifests/kube-scheduler.yaml"), "component-down", "kube-scheduler on master02"},
	{"an etcd manifest is deleted", script("master03", "rm /etc/kubernetes/manifests/etcd.yaml"), "etcd-member", "master03"},
	{"etcd is full", script("master01", fillEtcd), "etcd-alarm", "NOSPACE"},
	{"a Node is deleted", script("master01", "kubectl delete node node01"), "node-missing", "node01"},
	{"CoreDNS is scaled to zero", script("master01", "kubectl -n kube-system scale deployment/coredns --replicas=0"), "service", "CoreDNS"},
	{"an API server's certificate has expired", func(ctx context.Context, s *suite) error {
		return s.shorten(ctx, "master01", "/etc/kubernetes/pki/apiserver.crt", "/etc/kubernetes/pki/apiserver.key", -1)
	}, "certificate-expires", "master01: the control-plane certificate"},
	{"a kubelet's client certificate has expired", func(ctx context.Context, s *suite) error {
		const file = "/var/lib/kubelet/pki/kubelet-client-current.pem"
		return errors.Join(s.shorten(ctx, "node01", file, file, -1), script("node01", "systemctl restart kubelet")(ctx, s))
	}, "certificate-expires", "node01: the kubelet client certificate"},
}

// finding is an entry of faults in kubeinit status --json.
type finding struct {
	ID, Severity, Text string
	Fix                string `json:"cure"`
}

// status returns the findings. The exit code must be 3 exactly if one of the findings is an error.
func (s *suite) status(ctx context.Context) ([]finding, error) {
	c := s.Command(ctx, "kubeinit", "status", "-f", "cluster.yaml", "--json")
	out, err := c.Output()
	var state struct{ Faults []finding }
	if jsonErr := json.Unmarshal(out, &state); jsonErr != nil {
		return nil, errors.Join(err, jsonErr)
	}
	want := 0
	if slices.ContainsFunc(state.Faults, func(f finding) bool { return f.Severity == "fault" }) {
		want = 3
	}
	if code := c.ProcessState.ExitCode(); code != want {
		return nil, fmt.Errorf("status exits with %d for %+v", code, state.Faults)
	}
	return state.Faults, nil
}

func (s *suite) awaitHealth(ctx context.Context) error {
	return await(ctx, func() error {
		found, err := s.status(ctx)
		if len(found) > 0 {
			return fmt.Errorf("status has findings: %+v", found)
		}
		return err
	})
}

// injectFaults stops at a fault that stays, because that fault would hide the later faults.
func (s *suite) injectFaults(ctx context.Context) error {
	for _, f := range faults {
		if err := s.part(ctx, f.name, func(ctx context.Context) error { return s.injectAndFix(ctx, f) }); err != nil {
			return err
		}
	}
	return nil
}

// injectAndFix needs the fault's finding as an error. The fix of that finding alone must end all findings.
func (s *suite) injectAndFix(ctx context.Context, f fault) error {
	if err := f.inject(ctx, s); err != nil {
		return err
	}
	var named finding
	if err := s.named.note(await(ctx, func() error {
		found, err := s.status(ctx)
		at := slices.IndexFunc(found, func(x finding) bool { return x.ID == f.id && x.Severity == "fault" && strings.Contains(x.Text, f.text) })
		if at < 0 {
			return errors.Join(fmt.Errorf("no error %s with %q in %+v", f.id, f.text, found), err)
		}
		named = found[at]
		return nil
	})); err != nil {
		return err
	}
	fmt.Fprintf(s.Out, "status: %s [%s]\n", named.Text, named.ID)
	err := s.runFix(ctx, named.Fix)
	if err == nil {
		err = s.awaitHealth(ctx)
	}
	return s.fixed.note(err)
}

// runFix types a fix as it is printed: on the host that the fix names, or else at the operator's terminal, where the
// answer to every question is yes.
func (s *suite) runFix(ctx context.Context, fix string) error {
	if rest, found := strings.CutPrefix(fix, "on "); found {
		host, line, _ := strings.Cut(rest, ": ")
		return kubeharness.ShowCommand(s.Out, host, line, s.World.Host(host).Command(ctx, "sh", "-c", line))
	}
	c := s.Command(ctx, "script", "--quiet", "--return", "--command", fix, "/dev/null")
	c.Stdin = strings.NewReader("y\ny\n")
	return kubeharness.ShowCommand(s.Out, s.User, fix, c)
}

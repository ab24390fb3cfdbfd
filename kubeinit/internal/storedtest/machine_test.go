package storedtest

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action/actiontest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
)

const (
	kubernetes  = "1.37.2"
	pauseImage  = "registry.k8s.io/pause:3.10.1"
	caFile      = "/etc/kubernetes/pki/ca.crt"
	learnedFile = "/etc/kubeinit/apiproxy-learned.json"
)

// machine is a simulated host. It adds to actiontest.Machine the answers of kubeadm, kubectl and meshd.
// It runs no shell script: a script succeeds, and has only the effects that Run gives it.
type machine struct {
	*actiontest.Machine
	ca  []byte
	ran [][]string
}

// newMachine returns a host on which kubeinit has not run yet.
func newMachine(name string, ca []byte) *machine {
	m := emptyMachine(name, ca)
	m.Put("/etc/hosts", "127.0.0.1 localhost\n", 0o644, 0, 0)
	m.Put("/etc/containerd/config.toml", "# the administrator's file\n", 0o640, 0, 4)
	m.Put("/etc/haproxy/haproxy.cfg", "# the distribution's file\n", 0o644, 0, 0)
	m.Put("/dev/null", "", 0o666, 0, 0)
	m.Put("/proc/swaps", "Filename Type Size Used Priority\n", 0o444, 0, 0)
	m.Put("/proc/sys/net/bridge/bridge-nf-call-iptables", "", 0o644, 0, 0)
	m.Put("/sys/module/overlay/refcnt", "", 0o444, 0, 0)
	for _, unit := range []string{"containerd.service", "kubelet.service", "haproxy.service"} {
		m.SetUnit(unit, "[Service]\n", false, false)
	}
	for _, key := range []string{
		"net.ipv4.ip_forward", "net.bridge.bridge-nf-call-iptables", "fs.inotify.max_user_instances", "fs.inotify.max_user_watches",
	} {
		m.SetSysctl(key, "0")
	}
	return m
}

// emptyMachine returns a host that has only its package archive.
func emptyMachine(name string, ca []byte) *machine {
	m := &machine{Machine: actiontest.New(name), ca: ca}
	m.Offer("kubeadm", kubernetes+"-1.1")
	m.Offer("kubectl", kubernetes+"-1.1")
	m.Offer("kubelet", kubernetes+"-1.1", "conntrack")
	m.Offer("containerd", "2.1.4", "runc")
	m.Offer("conntrack", "1.4.7-1")
	m.Offer("runc", "1.1.15")
	return m
}

func (m *machine) RunUnit(ctx context.Context, _ string, c host.Command) (host.Output, error) {
	return m.Run(ctx, c)
}

func (m *machine) StopUnit(context.Context, string) error { return nil }

func (m *machine) Run(ctx context.Context, c host.Command) (host.Output, error) {
	if slices.Contains(c.Args, "kubeinit-journal") {
		return m.Machine.Run(ctx, c)
	}
	m.ran = append(m.ran, c.Args)
	line := strings.Join(c.Args, " ")
	has := func(words string) bool { return strings.Contains(line, words) }
	switch {
	case has("kubeadm reset"):
		return m.Machine.Run(ctx, host.Command{Args: []string{"rm", "-rf", "/etc/kubernetes"}})
	case has("; rm -f " + learnedFile):
		return host.Output{}, m.Remove(ctx, learnedFile)
	case has("kubeadm init phase certs ca"):
		m.Put(caFile, string(m.ca), 0o644, 0, 0)
	case has("kubeadm init --config"):
		m.Put("/etc/kubernetes/admin.conf", "kind: Config\n", 0o600, 0, 0)
		fallthrough
	case has("kubeadm join --config"):
		m.Put(caFile, string(m.ca), 0o644, 0, 0)
		m.Put("/etc/kubernetes/kubelet.conf", "kind: Config\n", 0o600, 0, 0)
	case has("systemctl is-active --quiet kubeinit-"):
		return host.Output{}, &host.ExitError{Args: c.Args, Code: 3}
	case has("images import"):
		c.Args, c.Stdin = []string{"ctr", "images", "import", "-"}, strings.NewReader(pauseImage)
		return m.Machine.Run(ctx, c)
	case c.Args[0] == "kubectl" || c.Args[0] == "meshd":
		return host.Output{Stdout: answer(line)}, nil
	default:
		return m.runOrSucceed(ctx, c)
	}
	return host.Output{}, nil
}

// runOrSucceed lets each command succeed that actiontest.Machine does not simulate.
func (m *machine) runOrSucceed(ctx context.Context, c host.Command) (host.Output, error) {
	out, err := m.Machine.Run(ctx, c)
	if exit, ran := errors.AsType[*host.ExitError](err); ran && exit.Code == 127 {
		return host.Output{Stdout: answer(strings.Join(c.Args, " "))}, nil
	}
	return out, err
}

// answer returns the output of a command that changes nothing.
func answer(line string) string {
	for _, a := range []struct{ words, output string }{
		{"meshd --version", "meshd"},
		{"haproxy -v", "HAProxy"},
		{"version", "v" + kubernetes},
		{"/readyz", "ok"},
		{"get node plane", `192.168.10.101 {"node-role.kubernetes.io/control-plane":""}`},
		{"get node worker", "192.168.10.102 {}"},
		{"daemonset/kube-proxy", "daemonset.apps/kube-proxy\ndeployment.apps/coredns\n"},
		{"meshd status", `{"self": {"gateway": "gateway", "granted": ["10.128.0.0/14"]}}`},
		{"meshd routeset list", `{"routeSets": []}`},
	} {
		if strings.Contains(line, a.words) {
			return a.output
		}
	}
	return ""
}

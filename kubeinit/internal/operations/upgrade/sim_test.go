package upgrade

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action/actiontest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/preflighttest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/steps"
)

// simCluster simulates the parts of a cluster that an upgrade uses. It fails the test on any operation that
// Kubernetes does not support.
type simCluster struct {
	t *testing.T

	mu      sync.Mutex // guards all below
	nodes   map[string]*simNode
	record  string   // kubernetesVersion of kubeadm-config
	config  string   // the rest of it
	proxy   string   // version of kube-proxy
	theirs  []string // objects that kubeadm has put into the place of ours
	leader  int      // member of etcd
	left    int      // calls until kubeinit is killed; negative: never
	done    bool     // whether the last call is still done
	budget  string   // a node whose pods do not go
	alone   string   // a node with a pod that nothing starts again
	changed []string // what happened, in its order

	removed []string // add-ons that an administrator deleted

	down   int      // nodes outside the inventory that are down
	limits []string // the values that kube-proxy's maxUnavailable was given

	leaderless time.Time // until when no controller manager works
	probe      int       // the UID of the Service that shows it; 0: there is none
	probes     int
}

type simNode struct {
	address       string
	kubelet       string // runs
	server        string // of a control plane: runs
	config        string // what kubeadm wrote for the kubelet
	unschedulable bool
	annotations   map[string]any
	restarted     time.Time // of the kubelet, which then restarts the static pods
}

// simHost is a machine of it.
type simHost struct {
	*actiontest.Machine
	c         *simCluster
	upgrading bool // kubeadm still runs, from an interrupted run
}

const simRecord = `apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
`

// newSim has the nodes of an inventory run a version.
func newSim(t *testing.T, in *steps.Input, version string) *simCluster {
	t.Helper()
	c := &simCluster{t: t, nodes: map[string]*simNode{}, record: version, config: simRecord, proxy: version, leader: 1, left: -1}
	for _, h := range in.Inventory.Hosts {
		m := actiontest.New(h.Name)
		in.Hosts[h.Name] = &simHost{Machine: m, c: c}
		if !h.IsNode() {
			continue
		}
		c.nodes[h.Name] = &simNode{address: h.NodeIP.String(), kubelet: version, config: version, annotations: map[string]any{}}
		m.SetUnit("containerd.service", "", true, true)
		m.SetUnit("kubelet.service", "", true, true)
		for _, p := range steps.Programs {
			m.Install(p, strings.TrimPrefix(version, "v")+"-1.1")
		}
		if h.Is(inventory.ControlPlane) {
			m.Put(kube.AdminConf, "access", 0o600, 0, 0)
			c.setServer(m, version)
		}
	}
	return c
}

// setServer has a control plane run a version.
func (c *simCluster) setServer(m *actiontest.Machine, version string) {
	c.nodes[m.Name()].server = version
	for _, p := range versionedComponents {
		m.Put("/etc/kubernetes/manifests/"+p+".yaml", "    image: registry.k8s.io/"+p+":"+version+"\n", 0o600, 0, 0)
	}
}

// happens notes something and looks whether it may be.
func (c *simCluster) happens(format string, args ...any) {
	c.changed = append(c.changed, fmt.Sprintf(format, args...))
	closed := 0
	for name, n := range c.nodes {
		if len(n.annotations) > 0 {
			closed++
		}
		for other, s := range c.nodes {
			if s.server != "" && s.server < n.kubelet {
				c.t.Errorf("after %q the kubelet of %s has %s and the API server of %s %s", c.changed, name, n.kubelet, other, s.server)
			}
		}
		if n.config != n.kubelet && n.config < n.kubelet {
			c.t.Errorf("after %q the kubelet of %s has %s and a configuration of %s", c.changed, name, n.kubelet, n.config)
		}
	}
	if closed > 1 {
		c.t.Errorf("after %q %d nodes are closed", c.changed, closed)
	}
}

var errKilled = errors.New("kubeinit was killed")

// alive counts a call, and says whether it is still answered.
func (c *simCluster) alive() (do bool, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.left < 0:
		return true, nil
	case c.left == 0:
		return false, errKilled
	}
	if c.left--; c.left == 0 {
		return c.done, errKilled
	}
	return true, nil
}

// through does a call as far as kubeinit lives.
func through[T any](c *simCluster, call func() (T, error)) (out T, err error) {
	do, dead := c.alive()
	if do {
		out, err = call()
	}
	return out, errors.Join(dead, err)
}

func (h *simHost) Stat(ctx context.Context, name string) (host.Info, error) {
	return through(h.c, func() (host.Info, error) { return h.Machine.Stat(ctx, name) })
}

func (h *simHost) ReadFile(ctx context.Context, name string) ([]byte, error) {
	return through(h.c, func() ([]byte, error) { return h.Machine.ReadFile(ctx, name) })
}

func (h *simHost) WriteFile(ctx context.Context, name string, data []byte, mode fs.FileMode) error {
	_, err := through(h.c, func() (int, error) { return 0, h.Machine.WriteFile(ctx, name, data, mode) })
	return err
}

func (h *simHost) Upload(ctx context.Context, name string, r io.Reader, size int64, mode fs.FileMode) error {
	_, err := through(h.c, func() (int, error) { return 0, h.Machine.Upload(ctx, name, r, size, mode) })
	return err
}

func (h *simHost) Remove(ctx context.Context, name string) error {
	_, err := through(h.c, func() (int, error) { return 0, h.Machine.Remove(ctx, name) })
	return err
}

func (h *simHost) RunUnit(ctx context.Context, _ string, c host.Command) (host.Output, error) {
	return h.Run(ctx, c)
}

func (h *simHost) Run(ctx context.Context, c host.Command) (host.Output, error) {
	if strings.HasPrefix(c.Args[0], steps.ProgramDir) { // the probe agent, which runs until its input ends
		_, err := through(h.c, func() (host.Output, error) { return host.Output{}, nil })
		for lines, reply := bufio.NewScanner(c.Stdin), preflighttest.Agent(nil)(); err == nil && lines.Scan(); {
			c.Output(reply(lines.Text()))
		}
		return host.Output{}, err
	}
	return through(h.c, func() (host.Output, error) {
		out, known, code := h.command(ctx, c)
		switch {
		case !known:
			return h.Machine.Run(ctx, c)
		case code != 0:
			return host.Output{Stdout: out}, &host.ExitError{Host: h.Name(), Args: c.Args, Code: code, Tail: strings.Split(out, "\n")}
		}
		return host.Output{Stdout: out}, nil
	})
}

// command is what the machine itself does not know.
func (h *simHost) command(ctx context.Context, c host.Command) (out string, known bool, code int) {
	args := c.Args
	switch {
	case args[0] == "kubectl" && args[1] == "--kubeconfig":
		stdin := ""
		if c.Stdin != nil {
			text, err := io.ReadAll(c.Stdin)
			if err != nil {
				h.c.t.Error(err)
			}
			stdin = string(text)
		}
		out, code = h.c.kubectl(h.Name(), args[5:], stdin)
		return out, true, code
	case args[0] == "kubeadm" && args[1] == "upgrade":
		out, code = h.upgrade(ctx, args[2:])
		return out, true, code
	case h.upgrading && strings.Join(args, " ") == "systemctl is-active --quiet kubeinit-kubeadm-upgrade.service":
		return "", true, 0
	case slices.Contains(steps.Programs, args[0]):
		return "Kubernetes " + h.installed(ctx, args[0]) + "\n", true, 0
	case strings.Join(args, " ") == "systemctl restart kubelet.service":
		h.c.mu.Lock()
		defer h.c.mu.Unlock()
		h.c.nodes[h.Name()].kubelet = h.installed(ctx, "kubelet")
		if n := h.c.nodes[h.Name()]; n.server != "" {
			n.restarted, h.c.leaderless, h.c.leader = time.Now(), time.Now().Add(simParts+15*time.Second), 2
		}
		h.c.happens("kubelet of %s", h.Name())
		return "", true, 0
	case args[0] == "sh" && slices.Contains(args, "kubeinit-backup"):
		if err := h.Machine.WriteFile(ctx, args[5], []byte("snapshot"), 0o600); err != nil {
			h.c.t.Error(err)
		}
		h.c.mu.Lock()
		defer h.c.mu.Unlock()
		h.c.happens("snapshot of %s", h.Name())
		return "", true, 0
	}
	return "", false, 0
}

// installed is the version of a program.
func (h *simHost) installed(ctx context.Context, name string) string {
	out, err := h.Machine.Run(ctx, host.Command{Args: []string{"dpkg-query", "-W", "-f", "", name}})
	if err != nil {
		h.c.t.Error(err)
		return ""
	}
	version, _, _ := strings.Cut(strings.Fields(out.Stdout)[1], "-")
	return "v" + version
}

// upgrade is what kubeadm does.
func (h *simHost) upgrade(ctx context.Context, args []string) (string, int) {
	version := h.installed(ctx, "kubeadm")
	config, err := h.Machine.ReadFile(ctx, args[len(args)-1])
	if err != nil || !strings.Contains(string(config), "kubernetesVersion: "+version) {
		return fmt.Sprintf("configuration %q, %v", config, err), 1
	}
	c := h.c
	c.mu.Lock()
	defer c.mu.Unlock()
	n := c.nodes[h.Name()]
	verb, skipped, _ := strings.Cut(strings.Join(args[:len(args)-2], " "), " --skip-phases ")
	for addon, object := range map[string]string{"kube-proxy": kube.KubeProxy, "coredns": kube.CoreDNS} {
		phases := []string{"apply --yes", "node", "node phase addon all", "node phase addon " + addon}
		if n.server != "" && slices.Contains(phases, verb) && skipped != "addon" && skipped != "addon/"+addon && slices.Contains(c.removed, object) {
			c.t.Errorf("kubeadm upgrade %s creates %s again", verb, object)
		}
	}
	switch {
	case verb == "apply --yes":
		c.setServer(h.Machine, version)
		c.record, n.config, c.leader = version, version, 2
	case verb == "node" && n.server != "" && c.record == version:
		c.setServer(h.Machine, version)
		n.config = version
	case verb == "node" && n.server == "":
		n.config = version
	case verb == "node phase addon kube-proxy":
		c.proxy = version
	case verb == "node phase addon all":
		for name, s := range c.nodes {
			if s.server != "" && s.server != version {
				c.t.Errorf("addons are renewed before the control plane of %s", name)
			}
		}
		c.proxy, c.theirs = version, []string{"Deployment", "Service"}
	default:
		return "kubeadm upgrade " + verb + " to " + version + " with a record of " + c.record, 1
	}
	c.happens("kubeadm upgrade %s on %s", args[0], h.Name())
	return "", 0
}

// kubectl answers what an upgrade asks, by way of a control plane.
func (c *simCluster) kubectl(plane string, args []string, stdin string) (string, int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	text := strings.Join(args, " ")
	has := func(parts ...string) bool {
		return !slices.ContainsFunc(parts, func(p string) bool { return !strings.Contains(text, p) })
	}
	switch {
	case slices.ContainsFunc(c.removed, func(o string) bool { return has("get "+o) || has("get "+strings.Replace(o, "/", " ", 1)) }):
		return "", 0
	case has("get --raw /version"):
		return `{"gitVersion":"` + c.nodes[plane].server + `"}`, 0
	case has("get --raw", "/proxy/pods"):
		return c.parts(strings.Split(args[2], "/")[4], false), 0
	case has("get pods", "tier=control-plane"):
		return c.parts("", true), 0
	case has("kubeinit/test-pod"), args[0] == "create" && strings.Contains(stdin, "kubeinit/test-pod"):
		var pods []string
		for name := range c.nodes {
			pods = append(pods, fmt.Sprintf(`{"spec":{"nodeName":%q},"status":{"phase":"Succeeded"}}`, name))
		}
		return `{"items":[` + strings.Join(pods, ",") + `]}`, 0
	case has(probeService):
		return c.probeService(args[0]), 0
	case has("get --raw"), has("endpoint health"), has("snapshot save"), has(" logs ", "pod/"):
		return "ok", 0
	case has("get configmap kubeadm-config"):
		return c.config, 0
	case has("get daemonset kube-proxy"):
		return fmt.Sprintf(`{"spec":{"template":{"spec":{"containers":[{"image":"registry.k8s.io/kube-proxy:%s"}]}}}}`, c.proxy), 0
	case has("get pods", "k8s-app=kube-dns"):
		return "", 0
	case has("-n kube-system get", "-o name") && strings.Contains(args[3], "/"):
		return args[3], 0
	case has("get nodes"):
		return `{"items":[` + strings.Repeat(`{"status":{"conditions":[{"type":"Ready","status":"Unknown"}]}},`, c.down) + `{}]}`, 0
	case has("patch daemonset kube-proxy"):
		_, limit, _ := strings.Cut(text, `"maxUnavailable":`)
		c.limits = append(c.limits, strings.TrimRight(limit, "}"))
		return "", 0
	case has("get deployment coredns"):
		return `{"spec":{"replicas":2},"status":{"updatedReplicas":2,"availableReplicas":2}}`, 0
	case has("get pods", "k8s-app=kube-proxy"):
		return "pod/kube-proxy-x", 0
	case has("exec pod/", "--version"):
		return "Kubernetes " + c.proxy, 0
	case has("member list"):
		return `{"members":[{"ID":1,"name":"master01"},{"ID":2,"name":"master02"},{"ID":3,"name":"master03"}]}`, 0
	case has("endpoint status"):
		return strings.ReplaceAll(`[{"Status":{"header":{"member_id":1},"leader":N}},{"Status":{"header":{"member_id":2},"leader":N}},{"Status":{"header":{"member_id":3},"leader":N}}]`, "N", strconv.Itoa(c.leader)), 0
	case has("move-leader"):
		c.leader = 1
		return "", 0
	case args[0] == "diff" || args[0] == "apply":
		return c.object(args[0], stdin)
	case args[0] == "drain":
		return c.drain(args)
	case args[0] == "patch" || args[0] == "get":
		return c.node(args)
	}
	c.t.Errorf("kubectl %s", text)
	return "", 1
}

// simParts is how long static pods take to be ready under a new kubelet.
const simParts = 10 * time.Second

// parts lists the static pods of a node as its kubelet does, or the mirrors of all.
func (c *simCluster) parts(node string, mirrors bool) string {
	var items []string
	for name, n := range c.nodes {
		if name == node || mirrors && time.Since(n.restarted) >= simParts {
			items = append(items, fmt.Sprintf(`{"metadata": {"name": "etcd-%s", "uid": %[2]q, "labels": {"tier": "control-plane"},
				"annotations": {"kubernetes.io/config.source": "file", "kubernetes.io/config.mirror": %[2]q}},
				"status": {"conditions": [{"type": "Ready", "status": "True"}]}}`, name, name+n.kubelet))
		}
	}
	return `{"items": [` + strings.Join(items, ",") + `]}`
}

// probeService makes or removes it, or says whose its EndpointSlices are.
func (c *simCluster) probeService(verb string) string {
	switch {
	case verb == "create":
		c.probes++
		c.probe = c.probes
	case verb == "delete":
		c.probe = 0
	case time.Now().Before(c.leaderless):
		return strconv.Itoa(c.probe - 1) // the previous probe has not been removed
	}
	return strconv.Itoa(c.probe)
}

func (c *simCluster) object(verb, stdin string) (string, int) {
	var record struct {
		Data struct{ ClusterConfiguration string }
	}
	if err := json.Unmarshal([]byte(stdin), &record); err != nil {
		c.t.Error(err)
	}
	if text := record.Data.ClusterConfiguration; text != "" {
		c.config = text
	}
	for i, kind := range c.theirs {
		if !strings.Contains(stdin, `"kind":"`+kind+`"`) {
			continue
		}
		if verb == "apply" {
			c.theirs = slices.Delete(c.theirs, i, i+1)
			return "", 0
		}
		return "differs", 1
	}
	return "", 0
}

func (c *simCluster) drain(args []string) (string, int) {
	n := c.nodes[args[1]]
	switch {
	case c.alone == args[1] && !slices.Contains(args, "--force"):
		return "error: cannot delete cannot delete Pods that declare no controller (use --force to override): default/x", 1
	case slices.Contains(args, "--dry-run=client"):
		return "", 0
	case time.Now().Before(c.leaderless):
		c.t.Errorf("%s is emptied while no controller maintains the endpoints", args[1])
	case !n.unschedulable:
		c.t.Errorf("%s is emptied while it takes pods", args[1])
	case c.budget == args[1]:
		return "error when evicting pod: Cannot evict pod as it would violate the pod's disruption budget.", 1
	}
	c.happens("drain of %s", args[1])
	return "", 0
}

// node reads or changes a Node.
func (c *simCluster) node(args []string) (string, int) {
	n := c.nodes[args[2]]
	if args[0] == "patch" {
		var p struct {
			Metadata struct{ Annotations map[string]any }
			Spec     struct{ Unschedulable bool }
		}
		if err := json.Unmarshal([]byte(args[len(args)-1]), &p); err != nil {
			c.t.Error(err)
		}
		maps.Copy(n.annotations, p.Metadata.Annotations)
		maps.DeleteFunc(n.annotations, func(_ string, v any) bool { return v == nil })
		n.unschedulable = p.Spec.Unschedulable
		c.happens("%s open: %t", args[2], !n.unschedulable)
		return "", 0
	}
	text, err := json.Marshal(map[string]any{
		"metadata": map[string]any{"annotations": n.annotations},
		"spec":     map[string]any{"unschedulable": n.unschedulable},
		"status": map[string]any{
			"addresses": []any{map[string]any{"type": "InternalIP", "address": n.address}},
			"nodeInfo":  map[string]any{"kubeletVersion": n.kubelet}, "conditions": []any{map[string]any{"type": "Ready", "status": "True"}},
		},
	})
	if err != nil {
		c.t.Error(err)
	}
	return string(text), 0
}

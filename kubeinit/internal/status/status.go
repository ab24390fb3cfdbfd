package status

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/kubeinit/internal/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/lent"
	"github.com/planetmesh/planetmesh/kubeinit/internal/mesh"
)

// Version is the version of the JSON form of Cluster.
const Version = 1

// Cluster is the state of a cluster as its hosts report it.
type Cluster struct {
	Version int `json:"version"`
	// Problem is the error if the API could not be queried.
	Problem string   `json:"problem,omitempty"`
	Nodes   []Node   `json:"nodes"`   // in the order of the inventory, then others by name
	Members []Member `json:"members"` // of etcd, by name
	// Manual are outstanding manual steps. Read leaves them to its caller, which has the
	// decisions.
	Manual []mesh.ManualSteps `json:"byHand,omitempty"`
}

// Node is a host that is a node, or should be, or is one without being in
// the inventory.
type Node struct {
	Name    string `json:"name"`
	Listed  bool   `json:"listed"`         // in the inventory
	Lent    bool   `json:"lent,omitempty"` // installed by its owner, with an invitation
	Joined  bool   `json:"joined"`
	Ready   bool   `json:"ready"`
	Address string `json:"address,omitempty"` // InternalIP
	Kubelet string `json:"kubelet,omitempty"` // version
	// Endpoint is the API's response time from this node, in nanoseconds; 0 if it failed with
	// EndpointError.
	Endpoint      time.Duration `json:"endpointNanos,omitempty"`
	EndpointError string        `json:"endpointError,omitempty"`
	// Certificate is the earliest expiry of the host's certificates; zero if unknown.
	Certificate time.Time `json:"certificate,omitzero"`
}

// Member is a member of etcd.
type Member struct {
	ID      string `json:"id"`
	Name    string `json:"name"`
	Learner bool   `json:"learner,omitempty"`
}

// Read asks the hosts of an inventory.
func Read(ctx context.Context, inv *inventory.Inventory, hosts map[string]host.Host) Cluster {
	a := kube.NewClient(inv, hosts, "")
	s := Cluster{Version: Version, Nodes: []Node{}, Members: []Member{}}
	for _, h := range inv.Nodes() {
		s.Nodes = append(s.Nodes, Node{Name: h.Name, Listed: true})
	}
	var wg sync.WaitGroup
	for i := range s.Nodes {
		wg.Go(func() { s.Nodes[i].inspect(ctx, hosts[s.Nodes[i].Name]) })
	}
	wg.Wait()
	plane, err := a.Plane(ctx)
	if err == nil {
		err = errors.Join(s.readNodes(ctx, plane), s.readMembers(ctx, a, plane))
	}
	if err != nil {
		s.Problem = err.Error()
	}
	return s
}

// UnlistedNodes are the nodes of the cluster that are not in the inventory,
// ascending. There are none while there is no cluster.
func UnlistedNodes(ctx context.Context, inv *inventory.Inventory, hosts map[string]host.Host) ([]string, error) {
	a := kube.NewClient(inv, hosts, "")
	out, err := a.Kubectl(ctx, "get", "nodes", "-o", `jsonpath={range .items[*]}{.metadata.name}{"\n"}{end}`)
	if err != nil {
		if errors.Is(err, kube.ErrNoCluster) {
			err = nil
		}
		return nil, err
	}
	names := slices.DeleteFunc(strings.Fields(out), func(name string) bool { return inv.Host(name) != nil })
	slices.Sort(names)
	return names, nil
}

// inspect asks the host itself.
func (n *Node) inspect(ctx context.Context, h host.Host) {
	if h == nil {
		n.EndpointError = "the host is unreachable over SSH"
		return
	}
	began := time.Now()
	_, err := h.Run(ctx, host.Command{Args: []string{"kubectl", "--kubeconfig", "/etc/kubernetes/kubelet.conf", "--request-timeout", "5s", "get", "--raw", "/readyz"}})
	if err != nil {
		n.EndpointError = err.Error()
	} else {
		n.Endpoint = time.Since(began)
	}
	const script = `for c in /etc/kubernetes/pki/*.crt /etc/kubernetes/pki/etcd/*.crt /var/lib/kubelet/pki/kubelet-client-current.pem; do
	[ -e "$c" ] && openssl x509 -noout -enddate -dateopt iso_8601 -in "$c"; done; true`
	out, err := h.Run(ctx, host.Command{Args: []string{"sh", "-c", script}})
	if err != nil {
		return
	}
	for line := range strings.Lines(out.Stdout) {
		end, err := time.Parse("notAfter=2006-01-02 15:04:05Z", strings.TrimSpace(line))
		if err == nil && (n.Certificate.IsZero() || end.Before(n.Certificate)) {
			n.Certificate = end
		}
	}
}

func (s *Cluster) readNodes(ctx context.Context, plane host.Host) error {
	c := kube.Kubectl("get", "nodes", "-o", "json")
	c.Limit = 16 << 20
	out, err := plane.Run(ctx, c)
	if err != nil {
		return err
	}
	var list struct{ Items []kubeobj.Node }
	if err := json.Unmarshal([]byte(out.Stdout), &list); err != nil {
		return fmt.Errorf("%s: kubectl get nodes: %w", plane.Name(), err)
	}
	for _, item := range list.Items {
		at := slices.IndexFunc(s.Nodes, func(n Node) bool { return n.Name == item.Metadata.Name })
		if at < 0 {
			s.Nodes = append(s.Nodes, Node{Name: item.Metadata.Name})
			at = len(s.Nodes) - 1
		}
		n := &s.Nodes[at]
		n.Lent = !n.Listed && item.Metadata.Labels[lent.Label] == "true"
		n.Joined, n.Kubelet, n.Ready = true, item.Status.NodeInfo.KubeletVersion, item.Status.Conditions.Ready()
		for _, address := range item.Status.Addresses {
			if address.Type == "InternalIP" {
				n.Address = address.Address
			}
		}
	}
	return nil
}

func (s *Cluster) readMembers(ctx context.Context, a *kube.Client, plane host.Host) error {
	out, err := a.Etcdctl(ctx, plane, "member", "list")
	if err != nil {
		return err
	}
	for line := range strings.Lines(out.Stdout) {
		if f := strings.Split(strings.TrimSpace(line), ", "); len(f) > 5 {
			s.Members = append(s.Members, Member{ID: f[0], Name: f[2], Learner: f[5] == "true"})
		}
	}
	slices.SortFunc(s.Members, func(a, b Member) int { return strings.Compare(a.Name, b.Name) })
	return nil
}

// Findings lists the problems of the cluster.
func (s *Cluster) Findings() []string {
	var out []string
	if s.Problem != "" {
		out = append(out, s.Problem)
	}
	for _, n := range s.Nodes {
		switch {
		case n.Lent: // its owner may switch it off
		case !n.Listed:
			out = append(out, fmt.Sprintf("node %s is not in the inventory", n.Name))
		case s.Problem == "" && !n.Joined:
			out = append(out, fmt.Sprintf("%s is not a node", n.Name))
		case n.Joined && !n.Ready:
			out = append(out, fmt.Sprintf("node %s is not ready", n.Name))
		}
		if n.EndpointError != "" && n.Joined {
			out = append(out, "the API does not answer on "+n.Name+": "+n.EndpointError)
		}
	}
	for _, h := range s.Manual {
		if len(h.Missing) > 0 {
			out = append(out, h.Finding())
		}
	}
	return out
}

package status

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/certs"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/etcd"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/lent"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/mesh"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/ownership"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/plan"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/steps"
)

// Version is the version of the JSON form of Cluster.
const Version = 1

// Cluster is the state of a cluster as its hosts report it.
type Cluster struct {
	Version int `json:"version"`
	// Problem is the error if the API could not be queried.
	Problem string        `json:"problem,omitempty"`
	Nodes   []Node        `json:"nodes"`   // in the order of the inventory, then others by name
	Members []etcd.Member `json:"members"` // by name
	// MeshIssuers are the running issuers, and MeshCertificate is the earliest expiry of the hosts' mesh certificates. Both are
	// empty unless a site has mesh: node.
	MeshIssuers     []string  `json:"meshIssuers,omitempty"`
	MeshCertificate time.Time `json:"meshCertificate,omitzero"`
	// Backups are the last scheduled backup of each control plane, and the backup that the last apply has left on the workstation.
	Backups []Backup `json:"backups,omitempty"`
	// Manual are the outstanding steps with which the operator routes the pods of a site behind an OpenVPN router.
	Manual []mesh.ManualSteps `json:"byHand,omitempty"`
	// Findings have the form of those of kubeinit check.
	Findings []preflight.Finding `json:"faults"`
}

// Backup says where a backup is, and when it was saved.
type Backup struct {
	Host  string    `json:"host,omitempty"` // empty for the workstation
	File  string    `json:"file"`
	Saved time.Time `json:"saved"`
}

// Node is the state of a node of the inventory, which may not have joined yet, or of a node that only the cluster knows.
type Node struct {
	Name    string `json:"name"`
	Listed  bool   `json:"listed"`         // in the inventory
	Lent    bool   `json:"lent,omitempty"` // installed by its owner, with an invitation
	Joined  bool   `json:"joined"`         // the API has a Node object of this name
	Ready   bool   `json:"ready"`
	Address string `json:"address,omitempty"` // InternalIP
	Kubelet string `json:"kubelet,omitempty"` // version
	// Endpoint is the API's response time from this node, in nanoseconds. If the request has failed, Endpoint is 0 and
	// EndpointError is set.
	Endpoint      time.Duration `json:"endpointNanos,omitempty"`
	EndpointError string        `json:"endpointError,omitempty"`
	// Certificate is the earliest expiry of the host's certificates; zero if unknown.
	Certificate time.Time `json:"certificate,omitzero"`

	expiries     certs.Expiries
	expiriesErr  error    // why expiries is incomplete
	down         []string // the control-plane components that are not healthy
	etcdDown     bool     // nothing listens on etcd's client port
	noKubeconfig bool     // the kubelet has no kubeconfig
	pressures    []string // conditions such as DiskPressure
}

// Config names the cluster to read.
type Config struct {
	File      string // the path of the inventory, for fixes
	Inventory *inventory.Inventory
	Hosts     map[string]host.Host // the reachable hosts
	Decisions *plan.Decisions      // nil if the cluster has none
	// Programs has this kubeinit's binary for the CPU architecture of each node, by host name.
	Programs map[string]steps.Program
	// Backup is the backup that the last apply has left on the workstation, or nil.
	Backup *Backup
}

// Read queries the hosts and the API, and returns the state of the cluster with its findings. A failure of the API is not
// an error, but sets Cluster.Problem. A node that lacks this build of kubeinit gets a temporary copy for the network tests.
func Read(ctx context.Context, c Config) (s Cluster, err error) {
	api := kube.NewClient(c.Inventory, c.Hosts, "") // No control plane is preferred.
	s = Cluster{Version: Version, Nodes: []Node{}, Members: []etcd.Member{}}
	if c.Backup != nil {
		s.Backups = []Backup{*c.Backup}
	}
	for _, h := range c.Inventory.Nodes() {
		s.Nodes = append(s.Nodes, Node{Name: h.Name, Listed: true})
	}
	var wg sync.WaitGroup
	for i, h := range c.Inventory.Nodes() {
		wg.Go(func() { s.Nodes[i].inspect(ctx, h, c.Hosts[h.Name]) })
	}
	wg.Wait()
	plane, err := api.ReadyControlPlane(ctx)
	if err == nil {
		s.Members, err = etcd.ReadMembers(ctx, api, plane)
		err = errors.Join(err, s.readNodes(ctx, plane))
	}
	if err != nil {
		s.Problem = err.Error()
	}
	if c.Decisions != nil {
		if s.Manual, err = mesh.ReadManualSteps(ctx, c.Inventory, *c.Decisions, c.Hosts); err != nil {
			return s, err
		}
	}
	s.Findings = findings(ctx, c, api, &s)
	return s, nil
}

// UnlistedNodes returns the sorted names of the cluster's nodes that are not in the inventory. If there is no cluster yet,
// it returns no names and no error.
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

// healthURLs are the health endpoints of the controller manager and the scheduler. kubeadm binds both to the loopback address.
var healthURLs = map[string]string{"kube-controller-manager": "https://127.0.0.1:10257", "kube-scheduler": "https://127.0.0.1:10259"}

// inspect fills in what only the host itself can tell: whether it reaches the API, when its certificates expire, and
// which control-plane components are down. h is the connection to the host listed, and is nil if that host is unreachable.
func (n *Node) inspect(ctx context.Context, listed *inventory.Host, h host.Host) {
	if h == nil {
		n.EndpointError = "the host is unreachable over SSH"
		return
	}
	// The request uses the kubelet's kubeconfig, and so takes the kubelet's path to the API.
	began := time.Now()
	_, err := h.Run(ctx, host.Command{Args: []string{"kubectl", "--kubeconfig", ownership.KubeletConf, "--request-timeout", "5s", "get", "--raw", "/readyz"}})
	if err != nil {
		n.EndpointError = err.Error()
		_, err = h.Stat(ctx, ownership.KubeletConf)
		n.noKubeconfig = errors.Is(err, fs.ErrNotExist)
	} else {
		n.Endpoint = time.Since(began)
	}
	n.expiries, n.expiriesErr = certs.ReadExpiries(ctx, h)
	for _, c := range n.expiries.First {
		if n.Certificate.IsZero() || c.NotAfter.Before(n.Certificate) {
			n.Certificate = c.NotAfter
		}
	}
	// admin.conf shows that kubeadm has installed the control plane.
	_, err = h.Stat(ctx, kube.AdminConf)
	if err == nil && listed.Is(inventory.ControlPlane) {
		n.inspectControlPlane(ctx, listed, h)
	}
}

// inspectControlPlane records which components of an installed control plane are not healthy.
func (n *Node) inspectControlPlane(ctx context.Context, listed *inventory.Host, h host.Host) {
	if kube.Ready(ctx, listed, h) != nil {
		// The API server cannot start without etcd, so the command below tests whether etcd's client port listens.
		n.down = append(n.down, "kube-apiserver")
		out, err := h.Run(ctx, host.Command{Args: []string{"sh", "-c", kube.ListensFunc + "listens 2379 || echo down", "kubeinit-etcd"}})
		n.etcdDown = err == nil && out.Stdout != ""
	}
	// The serving certificates of these components are self-signed, so kubectl cannot verify them.
	for _, name := range slices.Sorted(maps.Keys(healthURLs)) {
		if _, err := h.Run(ctx, kube.Kubectl("--server", healthURLs[name], "--insecure-skip-tls-verify", "get", "--raw", "/healthz")); err != nil {
			n.down = append(n.down, name)
		}
	}
}

// readNodes lists the Node objects through a control plane, and merges them into s.Nodes. It appends the nodes that the
// inventory lacks.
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
		n.Joined = true
		n.Kubelet = item.Status.NodeInfo.KubeletVersion
		n.Ready = item.Status.Conditions.Ready()
		for _, c := range item.Status.Conditions {
			if strings.HasSuffix(c.Type, "Pressure") && c.Status == "True" {
				n.pressures = append(n.pressures, c.Type)
			}
		}
		for _, address := range item.Status.Addresses {
			if address.Type == "InternalIP" {
				n.Address = address.Address
			}
		}
	}
	return nil
}

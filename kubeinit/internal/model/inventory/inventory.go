// Package inventory reads the YAML file in which an operator describes a cluster: its sites, hosts and settings.
//
// Parse works in three stages. The parser reads and validates each value by itself, fillDefaults adds the defaults, and
// the checker validates the relations between the values. Parse reports all faults at once. Each fault names its line,
// its field, what is wrong and what would be right. testdata/reference.yaml explains every key.
//
// These terms are used throughout the package:
//
//	second  the address family that a dual-stack inventory lists second
//	fault   an error in the file; a warning has the same form, and does not make Parse fail
//	field   the path of a value in the file, such as "hosts[2].ssh.jump"
//	want    the part of a fault that says what would be right
//
// The parser and the checker record their findings with Fault(field, problem, want) and Warn. One mistake should cause
// only one fault, so a check is skipped if a field that it reads already has a fault. Three methods describe a field:
//
//	Wrong(field)    the field itself has a fault
//	Broken(field)   the field, a part of the field, or one of its parents has a fault
//	Written(field)  the field is in the file, and is not a default
package inventory

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/semver"
)

// Inventory is a whole file. An Inventory that Parse returns is valid, has all defaults filled in, and must not be
// modified.
type Inventory struct {
	Cluster Cluster
	Sites   []Site // in the order of the file
	Hosts   []Host // in the order of the file
	// Warnings are the settings that are valid but inadvisable, ordered by line.
	Warnings Faults `json:"-"`
}

// Cluster holds the settings of the whole cluster.
type Cluster struct {
	// Name is a DNS label. The API's endpoint is api.<name>.
	Name string
	// Version is a minor version, "1.37", or one with its patch, "1.37.2".
	Version string
	// Endpoint says who forwards connections from api.<name> to the API servers.
	Endpoint Endpoint
	// ExternalNames are further names and addresses in the certificate of the
	// API servers.
	ExternalNames []string
	// Expose lists the parts of Kubernetes that answer outside the mesh. It is nil if the file lacks the key; see Exposure.
	Expose Exposure `json:",omitzero"`
	// PodSupernet is divided into one block per site and a range per node, a
	// /24 in IPv4 and a /64 in IPv6.
	PodSupernet   netip.Prefix
	ServiceSubnet netip.Prefix
	// PodSupernetOmitted says that PodSupernet is a default, which holds only for a new cluster; see Inventory.KeepPodSupernet.
	PodSupernetOmitted bool `json:"-"`
	// SecondPods and SecondServices are PodSupernet and ServiceSubnet in the second address family of a dual-stack
	// cluster; see Inventory.Second.
	SecondPods     netip.Prefix `json:",omitzero"`
	SecondServices netip.Prefix `json:",omitzero"`
	DNSDomain      string
	// Source says where packages come from. Bundle is the path of the archive for SourceBundle.
	Source Source
	Bundle string
	// PackageRepository is the base URL of the Kubernetes package repositories that kubeinit sets up. It is empty if the
	// hosts already have such repositories.
	PackageRepository string `json:",omitzero"`
	// ImageRepository is empty for kubeadm's default.
	ImageRepository string
	Containerd      Containerd
	CNI             CNI
	Etcd            Etcd
	// AllowCgroupV1 makes hosts with cgroup v1 acceptable.
	AllowCgroupV1 bool
	KubeProxy     KubeProxy
	// WorkerLatency selects a profile of timeouts for workers: "default", or "medium" or "low", with which the cluster
	// waits longer for an unresponsive worker. It may be empty.
	WorkerLatency string
	// APIServer holds flags of kube-apiserver, and Kubelet holds fields of the configuration of all kubelets. Nil leaves
	// the cluster's current options unchanged.
	APIServer, Kubelet Options
	// NetworkPolicy enables the enforcement of NetworkPolicies on the pod network of CNIRoutes.
	NetworkPolicy bool
	// EncryptSecrets makes the API servers encrypt Secrets before they store them in etcd.
	EncryptSecrets bool
	// PlainSecrets says that the file has encryptSecrets: false. Without that key, a new cluster encrypts its Secrets.
	PlainSecrets bool `json:"-"`
	// Testbed turns the cluster into a shared test bed: it installs the custom resource Planet and the isolation of tenants.
	Testbed bool `json:",omitzero"`
	// Backup is nil without scheduled backups.
	Backup *Backup `json:",omitzero"`
}

// Backup are the settings of the backups that each control plane saves by itself.
type Backup struct {
	Recipients []string      // age public keys
	Every      time.Duration // the interval between two backups
	Keep       int           // the number of backups to keep
	Directory  string        // on the control planes
}

// Endpoint says who serves the endpoint of the API.
type Endpoint string

// The modes of the API endpoint.
const (
	EndpointProxy   Endpoint = "proxy"   // a proxy on every host
	EndpointHAProxy Endpoint = "haproxy" // HAProxy on the load-balancer host
)

// Source says where packages come from.
type Source string

// The sources of packages.
const (
	SourcePreinstalled Source = "preinstalled" // the hosts already have the programs
	SourceBundle       Source = "bundle"       // an archive that "kubeinit bundle create" has made
	SourceAPT          Source = "apt"
	SourcePackages     Source = "packages" // apt or dnf, whichever a host has
)

// Packaged says whether the hosts' package managers install the programs.
func (s Source) Packaged() bool { return s == SourceAPT || s == SourcePackages }

// ContainerdMode says who configures containerd on a host.
func (i *Inventory) ContainerdMode(h *Host) string {
	return cmp.Or(h.Containerd, i.Cluster.Containerd.Mode)
}

// The modes of containerd.
const (
	ContainerdManaged  = "managed"  // kubeinit writes containerd's configuration
	ContainerdExisting = "existing" // kubeinit checks the host's own configuration, and does not change it
)

// Containerd says who configures containerd.
type Containerd struct {
	// Mode is ContainerdManaged or ContainerdExisting.
	Mode string
	// ExtraTOML is appended to the configuration that kubeinit writes.
	ExtraTOML string
}

// The modes of the pod network.
const (
	CNIRoutes   = "routes"   // kubeinit's own pod network: plain routes, no second encapsulation
	CNINone     = "none"     // the user installs a CNI plug-in
	CNIManifest = "manifest" // a file that is applied
)

// CNI says what makes the pod network.
type CNI struct {
	// Mode is CNIRoutes, CNINone or CNIManifest.
	Mode string
	// Manifest is the file for CNIManifest.
	Manifest string
}

// Etcd holds the settings of etcd. A timer that is 0 is derived from the measured round-trip times.
type Etcd struct {
	Heartbeat, Election time.Duration // whole milliseconds
	// AcceptSlow accepts control planes whose round-trip times are too high for etcd.
	AcceptSlow bool
	// Quota is the size in bytes at which a database refuses writes; 0 leaves the quota unchanged.
	Quota int64 `json:",omitzero"`
}

// The modes of kube-proxy.
const (
	KubeProxyNFTables = "nftables"
	KubeProxyIPTables = "iptables"
)

// KubeProxy are settings of kube-proxy.
type KubeProxy struct {
	Mode string // KubeProxyNFTables or KubeProxyIPTables
	// ConntrackMaxPerCore and ConntrackMin are left to kube-proxy if nil.
	ConntrackMaxPerCore, ConntrackMin *int
}

// The values of Site.Mesh, which say what connects a site to the other sites.
const (
	MeshMeshd   = "meshd"   // gateways that run meshd
	MeshNode    = "node"    // no gateway: each host is a member of the mesh
	MeshOpenVPN = "openvpn" // an OpenVPN router that is attached to a meshd gateway
	MeshNone    = "none"    // a network that kubeinit does not manage
)

// Site is a place with LANs of its own.
type Site struct {
	Name string
	// Region and Zone become labels of nodes. Without a value in the file they
	// are the name of the site.
	Region, Zone string
	Geography    Geography `json:",omitzero"` // also becomes labels of nodes
	// Prefixes are the site's LANs. With MeshNode they are the hosts' addresses, which exist only in the mesh.
	Prefixes []netip.Prefix
	// PodBlock is the site's part of the pod supernet. If it is the zero Prefix, kubeinit chooses a block.
	PodBlock    netip.Prefix
	SecondBlock netip.Prefix `json:",omitzero"` // in the other family
	// Gateways are hosts with the role gateway; with MeshNode all hosts of the site.
	Gateways []string
	// NextHop is the address through which nodes reach the other sites: the virtual address of a gateway pair, or a
	// router. The zero Addr means the first gateway.
	NextHop       netip.Addr `json:",omitzero"`
	SecondNextHop netip.Addr `json:",omitzero"` // in the other family
	// Mesh is MeshMeshd, MeshNode, MeshOpenVPN or MeshNone.
	Mesh string
	// Via, with MeshOpenVPN, is the gateway that the site's router is attached to. It is the name of a host with the role
	// gateway, or the name in the mesh of a gateway that is not in the inventory.
	Via string
	// Router, with MeshOpenVPN, is that router. The router is not a host of the inventory.
	Router Router
	Line   int `json:"-"` // in the file
	// HTTPProxy is the URL of the proxy for containerd and the package manager. NoProxy lists further destinations that
	// these programs reach directly.
	HTTPProxy string   `json:",omitzero"`
	NoProxy   []string `json:",omitzero"`
	// TenantPrefixes are the parts of Prefixes that tenants may reach. TenantInternet lets the tenants' pods in this
	// site reach public addresses.
	TenantPrefixes []netip.Prefix `json:",omitzero"`
	TenantInternet bool           `json:",omitzero"`
}

// Router is a router with OpenVPN, as its site sees it.
type Router struct {
	Address   netip.Addr // in a LAN of the site
	Interface string     // of the tunnel; default: vtun0
}

// Role is what a host is for.
type Role string

// The roles of hosts.
const (
	ControlPlane Role = "control-plane"
	Worker       Role = "worker"
	LoadBalancer Role = "loadbalancer"
	Gateway      Role = "gateway"
)

// Host is a machine.
type Host struct {
	Name   string // a DNS label; the name of the Node as well
	Site   string
	NodeIP netip.Addr
	// SecondIP is the host's address in the second address family of a dual-stack cluster.
	SecondIP netip.Addr `json:",omitzero"`
	Roles    []Role
	SSH      SSH
	Labels   map[string]string
	Taints   []Taint
	Line     int `json:"-"` // in the file
	// Containerd overrides the cluster's containerd mode; see ContainerdMode.
	Containerd string `json:",omitzero"`
}

// SSH says how a host is reached.
type SSH struct {
	Address string // a name, an alias of ssh_config or an address; default: NodeIP
	Port    uint16 // default: 22
	User    string // default: root
	// Key is the file of a private key; empty: the agent, or the usual files.
	// A path that begins with ~/ begins in the home directory.
	Key string
	// Jump is the name of a host, or user@address:port; empty: none.
	Jump string
	// Sudo runs commands through sudo.
	Sudo bool
	// KnownHosts is a file; empty: ~/.ssh/known_hosts.
	KnownHosts string
	// PortOmitted and UserOmitted say that Port and User are defaults, which ssh_config may replace.
	PortOmitted, UserOmitted bool `json:"-"`
}

// Taint keeps pods away from a node.
type Taint struct{ Key, Value, Effect string }

// Host returns the host of that name, or nil.
func (i *Inventory) Host(name string) *Host {
	return find(i.Hosts, func(h *Host) bool { return h.Name == name })
}

// Site returns the site of that name, or nil.
func (i *Inventory) Site(name string) *Site {
	return find(i.Sites, func(s *Site) bool { return s.Name == name })
}

// find returns a pointer to the first element of list that satisfies is, or nil.
func find[T any](list []T, is func(*T) bool) *T {
	for n := range list {
		if is(&list[n]) {
			return &list[n]
		}
	}
	return nil
}

// With returns the hosts that have a role, in the order of the file.
func (i *Inventory) With(role Role) []*Host {
	return i.filter(func(h *Host) bool { return h.Is(role) })
}

// Nodes returns the hosts that become nodes of the cluster, in the order of the
// file: control planes and workers.
func (i *Inventory) Nodes() []*Host { return i.filter((*Host).IsNode) }

func (i *Inventory) filter(want func(*Host) bool) []*Host {
	var out []*Host
	for n := range i.Hosts {
		if want(&i.Hosts[n]) {
			out = append(out, &i.Hosts[n])
		}
	}
	return out
}

// MinorVersion is the second number of Cluster.Version: 37 of "1.37.2". It is 0
// if there is none.
func (i *Inventory) MinorVersion() int {
	return semver.Minor(i.Cluster.Version)
}

// EndpointName is the name of the API's endpoint: api.<name>.
func (c *Cluster) EndpointName() string { return "api." + c.Name }

// Is says whether the host has a role.
func (h *Host) Is(role Role) bool { return slices.Contains(h.Roles, role) }

// IsNode says whether the host becomes a node of the cluster.
func (h *Host) IsNode() bool { return h.Is(ControlPlane) || h.Is(Worker) }

// InCluster reports whether the host is a node or a load balancer, rather than only a gateway.
func (h *Host) InCluster() bool { return h.IsNode() || h.Is(LoadBalancer) }

// IsControlPlane reports whether the host has the role ControlPlane.
func (h *Host) IsControlPlane() bool { return h.Is(ControlPlane) }

// NodeBits is the length of the pod range of one node: 24 in IPv4, and 64 in
// IPv6, as kube-controller-manager would choose.
func NodeBits(of netip.Prefix) int {
	if of.Addr().Is4() {
		return 24
	}
	return 64
}

// Package facts reads the state of a host with one shell script, facts.sh, and parses the output. Package preflight
// judges from these facts whether the host can be part of a Kubernetes cluster.
//
// A host is not trusted. The parser limits the number and the length of the values, and checks the names of interfaces,
// tables and chains, because kubeinit prints those names in commands for the administrator to run.
package facts

import (
	"context"
	_ "embed" // the script
	"fmt"
	"net/netip"
	"strings"

	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
)

// Facts are the state of a host, as facts.sh reports it.
type Facts struct {
	Hostname  string `json:"hostname"`
	OS        string `json:"os"` // PRETTY_NAME in os-release(5)
	Kernel    string `json:"kernel"`
	Arch      string `json:"arch"` // the output of uname -m
	PID1      string `json:"pid1"` // name of the first process
	MachineID string `json:"machineID,omitempty"`
	UUID      string `json:"uuid,omitempty"` // the product UUID of the hardware; empty if the hardware has none

	// OSLike are the IDs of the distribution and of its parent distributions: ID and ID_LIKE in os-release(5).
	OSLike []string `json:"osLike,omitempty"`
	// SELinuxEnforcing says that SELinux denies what its policy does not allow.
	SELinuxEnforcing bool `json:"selinuxEnforcing,omitempty"`
	// HostsRewritten says that cloud-init rewrites /etc/hosts, from a template that lacks the lines which kubeinit adds.
	HostsRewritten bool `json:"hostsRewritten,omitempty"`
	// ProxyUnused says that login shells use an HTTPS proxy, but containerd is not configured to use a proxy.
	ProxyUnused bool `json:"proxyUnused,omitempty"`
	// Cgroupfs says that containerd's configuration does not select the systemd cgroup driver.
	Cgroupfs bool `json:"cgroupfs,omitempty"`
	// Containerd has the parts of containerd's effective configuration that pods depend on.
	Containerd Containerd `json:"containerd,omitzero"`
	// MissingPlugins are the CNI plug-ins of the pod network that /opt/cni/bin lacks.
	MissingPlugins []string `json:"missingPlugins,omitempty"`

	CgroupVersion int      `json:"cgroupVersion"`         // 1 or 2
	Controllers   []string `json:"controllers,omitempty"` // the available cgroup controllers
	Swap          []string `json:"swap,omitempty"`        // the active swap devices and files
	// SwapUnits are the active swap units of systemd.
	SwapUnits []SwapUnit `json:"swapUnits,omitempty"`
	// SwapAtBoot are the devices and files that /etc/fstab turns on at the next boot.
	SwapAtBoot []string `json:"swapAtBoot,omitempty"`
	// BootFile is where the kernel's command line is set; empty if that is not known.
	BootFile string `json:"bootFile,omitempty"`
	// RAInterfaces are the interfaces that take routes from router advertisements.
	RAInterfaces []string `json:"hears,omitempty"`
	// Memory, MemoryAvailable, Disk and DiskFree are in bytes. The disk is the filesystem of /var/lib.
	Memory          int64 `json:"memory"`
	MemoryAvailable int64 `json:"memoryAvailable"`
	Disk            int64 `json:"disk"`
	DiskFree        int64 `json:"diskFree"`
	CPUs            int   `json:"cpus"`
	// Filesystems are the data directories of etcd, containerd and the kubelet that are not on the filesystem of /var/lib.
	Filesystems []Filesystem `json:"filesystems,omitempty"`

	Addresses []Address `json:"addresses,omitempty"`
	// MACs are the hardware addresses by interface.
	MACs        map[string]string `json:"macs,omitempty"`
	Routes      []Route           `json:"routes,omitempty"`
	Forwarding  bool              `json:"forwarding"`            // IPv4 forwarding is on
	Nameservers []string          `json:"nameservers,omitempty"` // from /etc/resolv.conf
	Keepalived  bool              `json:"keepalived,omitempty"`  // keepalived is running
	// Upstreams are the name servers behind systemd-resolved.
	Upstreams []string `json:"upstreams,omitempty"`

	// Listening are the TCP sockets that listen.
	Listening []Listener `json:"listening,omitempty"`
	// ForwardDrops are forward chains that drop or reject by default, by policy or with a last rule.
	ForwardDrops []Chain `json:"forwardDrops,omitempty"`
	// InputFilters are input chains that drop or reject some packets.
	InputFilters []Chain `json:"inputFilters,omitempty"`
	// IPTablesLegacy says that the chains of table ip filter are those of iptables-legacy.
	IPTablesLegacy bool `json:"iptablesLegacy,omitempty"`
	// IPTablesFiles are the files from which iptables rules are loaded at boot.
	IPTablesFiles []string `json:"iptablesFiles,omitempty"`
	// KeptTables are the tables that /etc/nftables.conf defines, such as "inet filter".
	KeptTables []string `json:"keptTables,omitempty"`
	// ForwardAccepts are the rules of forward chains that accept all packets from or to a prefix.
	ForwardAccepts []ForwardAccept `json:"forwardAccepts,omitempty"`
	// Firewalls are firewalld and ufw, where active.
	Firewalls []string `json:"firewalls,omitempty"`

	// Versions are the versions that programs report, by program name. A program that is not installed has no entry.
	Versions map[string]string `json:"versions,omitempty"`
	Modules  map[string]string `json:"modules,omitempty"` // the state of kernel modules: present, loadable or missing
	Units    map[string]Unit   `json:"units,omitempty"`   // by name, without ".service"

	// Leftovers are the files of a Kubernetes cluster that exist on the host.
	Leftovers []string `json:"leftovers,omitempty"`
	// Ours says that the host has a journal, the log in which kubeinit records its changes to the host. Ours is also set if
	// kubeinit has only added the host to the mesh.
	Ours bool `json:"ours,omitempty"`
	// Member says that kubeinit has run kubeadm on the host.
	Member bool `json:"member,omitempty"`
	// Mesh is the state of meshd, nil where it does not run.
	Mesh *Mesh `json:"mesh,omitempty"`
	// RouteSets are the names of the route sets in the host's meshd. A route set holds the routes to the pods of one cluster.
	RouteSets []string `json:"routeSets,omitempty"`
}

// HasModule reports whether the kernel has one of Modules, or can load it.
func (f *Facts) HasModule(name string) bool {
	return f.Modules[name] == "present" || f.Modules[name] == "loadable"
}

// Containerd is a part of the output of containerd config dump.
type Containerd struct {
	Error       string   `json:"error,omitempty"` // why the configuration does not load
	CRIDisabled bool     `json:"criDisabled,omitempty"`
	PluginDirs  []string `json:"pluginDirs,omitempty"`
	// HasPlugins says that one of PluginDirs has the CNI plug-ins of the pod network.
	HasPlugins bool   `json:"hasPlugins,omitempty"`
	ConfigDir  string `json:"configDir,omitempty"` // the directory of the CNI configuration
}

// Filesystem has the size of the filesystem of a data directory that is not on the filesystem of /var/lib.
type Filesystem struct {
	Path string `json:"path"`
	Size int64  `json:"size"` // bytes
	Free int64  `json:"free"`
}

// SwapUnit is a unit of systemd that switches swap on, and the file that it comes from.
type SwapUnit struct {
	Name string `json:"name"`
	File string `json:"file,omitempty"`
}

// Address is an address of an interface.
type Address struct {
	Interface string       `json:"interface"`
	Prefix    netip.Prefix `json:"prefix"`
	// Refused says that IPv6 duplicate address detection has found another machine with this address.
	Refused bool `json:"refused,omitempty"`
}

// Route is a route of a host's main table.
type Route struct {
	Prefix netip.Prefix `json:"prefix"` // of length 0 for a default route
	Via    netip.Addr   `json:"via,omitzero"`
	Device string       `json:"device,omitempty"`
	// Protocol is the origin of the route: kernel, static, bird or a number.
	Protocol string `json:"protocol,omitempty"`
}

// Listener is an open TCP port.
type Listener struct {
	Addr    netip.Addr `json:"addr"` // unspecified if the socket listens on all addresses
	Port    uint16     `json:"port"`
	Process string     `json:"process,omitempty"` // empty if not known
}

// Chain is a base chain of nftables or of iptables-legacy.
type Chain struct {
	Family string `json:"family"`
	Table  string `json:"table"`
	Chain  string `json:"chain"`
}

// ForwardAccept is a rule that accepts the forwarded packets from Prefix if Source is set, and otherwise those to Prefix.
type ForwardAccept struct {
	Chain  Chain        `json:"chain"`
	Source bool         `json:"source"`
	Prefix netip.Prefix `json:"prefix"`
}

// Unit is the state of a systemd unit: its ActiveState and its UnitFileState.
type Unit struct {
	Active  string `json:"active"`
	Enabled string `json:"enabled"`
}

//go:embed facts.sh
var script string

// ParseError lists the lines of a host's output that could not be parsed.
type ParseError struct {
	Host     string
	Problems []string
}

// Error names the first problems.
func (e *ParseError) Error() string {
	const shown = 5
	return fmt.Sprintf("facts of %s: %s", e.Host, textfmt.Abbreviate(e.Problems, shown, "; ", "; and "))
}

// Gather reads the facts of a host with one shell script, which changes nothing. If parts of the output are malformed,
// Gather returns the other facts together with a *ParseError. With any other error, it returns no facts.
func Gather(ctx context.Context, h host.Host) (*Facts, error) {
	out, err := h.Run(ctx, host.Command{Args: []string{"sh", "-s"}, Stdin: strings.NewReader(script), Limit: maxFacts})
	if err != nil {
		return nil, fmt.Errorf("read facts of %s: %w", h.Name(), err)
	}
	f, problems := Parse(out.Stdout)
	if len(problems) > 0 {
		return f, &ParseError{Host: h.Name(), Problems: problems}
	}
	return f, nil
}

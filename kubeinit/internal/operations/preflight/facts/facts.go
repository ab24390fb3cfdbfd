// Package facts reads the state of a host with one shell script, facts.sh, and parses the output.
package facts

import (
	"context"
	_ "embed" // the script
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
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

	// OSLike are the IDs of the distribution and of those that it derives from (os-release(5)).
	OSLike []string `json:"osLike,omitempty"`
	// SELinuxEnforcing says that SELinux denies what its policy does not allow.
	SELinuxEnforcing bool `json:"selinuxEnforcing,omitempty"`
	// HostsRewritten says that cloud-init rewrites /etc/hosts, from a template without kubeinit's block.
	HostsRewritten bool `json:"hostsRewritten,omitempty"`
	// ProxyUnused says that logins have an HTTPS proxy, and containerd has none.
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
	// Ours says that the host has a journal of kubeinit, even if kubeinit has only added the host to the mesh.
	// Member says that kubeinit has run kubeadm on the host.
	Leftovers []string `json:"leftovers,omitempty"`
	Ours      bool     `json:"ours,omitempty"`
	Member    bool     `json:"member,omitempty"`
	// Mesh is the state of meshd, nil where it does not run.
	Mesh *Mesh `json:"mesh,omitempty"`
	// RouteSets are the names of the route sets that clusters have put into meshd.
	RouteSets []string `json:"routeSets,omitempty"`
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

// swapUnit matches the name of a swap unit as systemctl prints it. systemd writes all other characters of a path as
// escape sequences, such as \x2d.
var swapUnit = regexp.MustCompile(`^[A-Za-z0-9:_.\\@-]{1,255}\.swap$`)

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

// Limits on the output of a host.
const (
	maxFacts    = 4 << 20 // bytes of the whole output
	maxEntry    = 4096    // entries of one list
	maxValue    = 4096    // bytes of one value, except for the status of meshd
	MaxProblems = 100     // malformed lines that Parse reports
)

// parser reads the output of facts.sh. Each line has a key, a tab and a value. The first line has the key "facts", and
// the last line has the key "end".
type parser struct {
	facts    *Facts
	problems []string
	chain    chainReader
	lines    int // the number of lines with a key so far
}

// Parse parses the output of facts.sh. It returns the facts of the valid lines, and the problems of the others.
func Parse(text string) (*Facts, []string) {
	p := &parser{
		facts: &Facts{Versions: map[string]string{}, Modules: map[string]string{}, Units: map[string]Unit{}, MACs: map[string]string{}},
	}
	var last string
	for n, line := range strings.Split(strings.TrimSuffix(text, "\n"), "\n") {
		last = line
		if n == 0 {
			if line != "facts\t1" {
				p.problem(n, "want facts 1")
			}
			continue
		}
		key, value, ok := strings.Cut(line, "\t")
		tooLong := len(value) > maxValue && key != "mesh"
		if !ok || tooLong {
			p.problem(n, "no key, or a value of more than 4096 bytes: %.80q", line)
			continue
		}
		p.lines++
		if p.lines > 20*maxEntry {
			p.problem(n, "too many lines")
			break
		}
		if err := p.parseLine(key, value); err != nil {
			p.problem(n, "%s: %w", key, err)
		}
	}
	if last != "end\t1" {
		p.problems = append(p.problems, "the end is missing")
	}
	p.finish()
	return p.facts, p.problems
}

// problem records that a line is malformed. line counts from 0.
func (p *parser) problem(line int, format string, args ...any) {
	if len(p.problems) < MaxProblems {
		p.problems = append(p.problems, fmt.Errorf("line %d: "+format, append([]any{line + 1}, args...)...).Error())
	}
}

// finish derives the facts that depend on several lines.
func (p *parser) finish() {
	hasFirewalldChain := slices.ContainsFunc(p.facts.InputFilters, func(c Chain) bool { return c.Table == "firewalld" })
	if p.facts.Units["firewalld"].Active == "active" || hasFirewalldChain {
		p.facts.Firewalls = append(p.facts.Firewalls, "firewalld")
	}
}

// parseLine stores the fact of one line. facts.sh shows which command or file provides the value of each key.
func (p *parser) parseLine(key, value string) (err error) {
	f := p.facts
	switch key {
	case "hostname":
		f.Hostname = value
	case "kernel":
		f.Kernel = value
	case "arch":
		f.Arch = value
	case "os":
		if name, ok := strings.CutPrefix(value, "PRETTY_NAME="); ok {
			f.OS = strings.Trim(name, `"'`)
		}
		if key, ids, _ := strings.Cut(value, "="); (key == "ID" || key == "ID_LIKE") && len(f.OSLike) < maxEntry {
			f.OSLike = append(f.OSLike, strings.Fields(strings.Trim(ids, `"'`))...)
		}
	case "selinux":
		f.SELinuxEnforcing = value == "1"
	case "vrrp":
		f.Keepalived = true
	case "cloudinit":
		f.HostsRewritten = true
	case "proxy":
		f.ProxyUnused = true
	case "cgroupfs":
		f.Cgroupfs = true
	case "containerderror":
		f.Containerd.Error = value
	case "cri":
		f.Containerd.CRIDisabled = true
	case "cnibin":
		err = add(&f.Containerd.PluginDirs, value)
	case "cniplugins":
		f.Containerd.HasPlugins = true
	case "cniconf":
		f.Containerd.ConfigDir = value
	case "swapboot":
		err = add(&f.SwapAtBoot, value)
	case "routeset":
		err = add(&f.RouteSets, value)
	case "noplugin", "iptableskept":
		if !isName(strings.ReplaceAll(value, "/", "")) {
			return fmt.Errorf("%.80q is not a file name", value)
		}
		list := &f.MissingPlugins
		if key == "iptableskept" {
			list = &f.IPTablesFiles
		}
		err = add(list, value)
	case "pid1":
		f.PID1 = value
	case "machineid":
		f.MachineID = value
	case "uuid":
		f.UUID = strings.ToLower(value)
	case "cgroup":
		f.CgroupVersion = 1
		if value == "cgroup2" {
			f.CgroupVersion = 2
		}
	case "cgroupv2":
		f.Controllers = append(f.Controllers, strings.Fields(value)...)
	case "cgroupv1":
		err = add(&f.Controllers, value)
	case "swap":
		err = add(&f.Swap, value)
	case "swapunit":
		name, file, _ := strings.Cut(value, " ")
		if !swapUnit.MatchString(name) || len(f.SwapUnits) >= maxEntry {
			return fmt.Errorf("%.80q is not a swap unit", value)
		}
		f.SwapUnits = append(f.SwapUnits, SwapUnit{name, file})
	case "boot":
		f.BootFile = value
	case "memory", "cpus", "disk", "filesystem":
		err = p.parseAmount(key, value)
	case "address", "link", "route", "route6", "listen", "nft", "nftdrop", "legacy":
		err = p.parseNetwork(key, value)
	case "hears":
		if !interfaceName.MatchString(value) {
			return fmt.Errorf("%.80q is not an interface", value)
		}
		err = add(&f.RAInterfaces, value)
	case "forward":
		f.Forwarding = value == "1"
	case "resolv", "upstream":
		err = p.parseNameserver(key, value)
	case "version", "module", "unit":
		err = p.parseSoftware(key, value)
	case "ufw":
		err = add(&f.Firewalls, "ufw")
	case "leftover":
		err = add(&f.Leftovers, value)
	case "nftkept":
		err = add(&f.KeptTables, value)
	case "ours":
		f.Ours = true
	case "member":
		f.Member = true
	case "mesh":
		f.Mesh, err = parseMesh([]byte(value))
	case "nftrun": // nft is installed; the script does not ask for its version.
		f.Versions["nft"] = ""
	case "end": // Parse checks the last line.
	case "missing": // The script lacks a program that it needs.
		err = fmt.Errorf("%.40q is not installed", value)
	default:
		err = fmt.Errorf("unknown key")
	}
	return err
}

// add appends value to a list, unless the list already has maxEntry entries.
func add(list *[]string, value string) error {
	if len(*list) >= maxEntry {
		return fmt.Errorf("more than %d entries", maxEntry)
	}
	*list = append(*list, value)
	return nil
}

// parseAmount parses the number of CPUs, or a line with sizes in KiB:
//
//	cpus        4
//	disk        SIZE FREE
//	filesystem  /var/lib/etcd SIZE FREE
//	memory      MemTotal: 8100000 kB
func (p *parser) parseAmount(key, value string) error {
	fields := strings.Fields(value)
	numbers := make([]int64, 0, 2)
	for _, field := range fields {
		if n, err := strconv.ParseInt(field, 10, 64); err == nil && n >= 0 && n < 1<<50 {
			numbers = append(numbers, n)
		}
	}
	f := p.facts
	switch {
	case key == "cpus" && len(numbers) == 1 && numbers[0] < 1<<20:
		f.CPUs = int(numbers[0])
	case key == "disk" && len(numbers) == 2:
		f.Disk, f.DiskFree = numbers[0]<<10, numbers[1]<<10
	case key == "filesystem" && len(numbers) == 2 && len(fields) == 3 &&
		strings.HasPrefix(fields[0], "/var/lib/") && len(f.Filesystems) < maxEntry:
		f.Filesystems = append(f.Filesystems, Filesystem{fields[0], numbers[0] << 10, numbers[1] << 10})
	case key == "memory" && len(numbers) == 1 && fields[0] == "MemTotal:":
		f.Memory = numbers[0] << 10
	case key == "memory" && len(numbers) == 1 && fields[0] == "MemAvailable:":
		f.MemoryAvailable = numbers[0] << 10
	default:
		return fmt.Errorf("%.80q is malformed", value)
	}
	return nil
}

// parseNameserver parses a line "nameserver ADDRESS" of /etc/resolv.conf (key "resolv") or of systemd-resolved.
func (p *parser) parseNameserver(key, value string) error {
	fields := strings.Fields(value)
	if len(fields) < 2 {
		return fmt.Errorf("%.80q names no server", value)
	}
	if key == "resolv" {
		return add(&p.facts.Nameservers, fields[1])
	}
	return add(&p.facts.Upstreams, fields[1])
}

// parseSoftware parses the version of a program, or the state of a kernel module or a unit. value begins with the name.
func (p *parser) parseSoftware(key, value string) error {
	name, rest, _ := strings.Cut(value, " ")
	f := p.facts
	if len(f.Versions)+len(f.Modules)+len(f.Units) > maxEntry {
		return fmt.Errorf("more than %d entries", maxEntry)
	}
	switch key {
	case "version":
		f.Versions[name] = findVersion(rest)
	case "module":
		f.Modules[name] = rest
	case "unit":
		active, enabled, _ := strings.Cut(rest, " ")
		f.Units[name] = Unit{active, enabled}
	}
	return nil
}

// findVersion returns the first word that looks like a version, without its "v".
func findVersion(text string) string {
	for word := range strings.FieldsSeq(text) {
		word = strings.TrimPrefix(word, "v")
		if strings.Contains(word, ".") && word[0] >= '0' && word[0] <= '9' {
			return strings.TrimRight(word, ",")
		}
	}
	return ""
}

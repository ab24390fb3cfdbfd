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

// Facts are what a host says about itself.
type Facts struct {
	Hostname  string `json:"hostname"`
	OS        string `json:"os"` // as the distribution names it
	Kernel    string `json:"kernel"`
	Arch      string `json:"arch"` // as uname -m says it
	PID1      string `json:"pid1"` // name of the first process
	MachineID string `json:"machineID,omitempty"`
	UUID      string `json:"uuid,omitempty"` // of the hardware; empty if it has none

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

	CgroupVersion int      `json:"cgroupVersion"` // 1 or 2
	Controllers   []string `json:"controllers,omitempty"`
	Swap          []string `json:"swap,omitempty"` // devices and files
	// SwapUnits are the units of systemd that switch them on.
	SwapUnits []SwapUnit `json:"swapUnits,omitempty"`
	// SwapAtBoot are the devices and files that /etc/fstab turns on at the next boot.
	SwapAtBoot []string `json:"swapAtBoot,omitempty"`
	// BootFile is where the kernel's command line is set; empty if that is not known.
	BootFile string `json:"bootFile,omitempty"`
	// RAInterfaces are the interfaces that take routes from router advertisements.
	RAInterfaces []string `json:"hears,omitempty"`
	// Memory, MemoryAvailable, Disk and DiskFree are bytes; the disk is that of /var/lib.
	Memory          int64 `json:"memory"`
	MemoryAvailable int64 `json:"memoryAvailable"`
	Disk            int64 `json:"disk"`
	DiskFree        int64 `json:"diskFree"`
	CPUs            int   `json:"cpus"`
	// Filesystems are those below /var/lib that have one of their own.
	Filesystems []Filesystem `json:"filesystems,omitempty"`

	Addresses []Address `json:"addresses,omitempty"`
	// MACs are the hardware addresses by interface.
	MACs        map[string]string `json:"macs,omitempty"`
	Routes      []Route           `json:"routes,omitempty"`
	Forwarding  bool              `json:"forwarding"`
	Nameservers []string          `json:"nameservers,omitempty"`
	Keepalived  bool              `json:"keepalived,omitempty"` // runs
	// Upstreams are the name servers behind systemd-resolved.
	Upstreams []string `json:"upstreams,omitempty"`

	// Listening is what has TCP ports open.
	Listening []Listener `json:"listening,omitempty"`
	// ForwardDrops are forward chains that drop or reject by default, by policy or with a last rule.
	ForwardDrops []Chain `json:"forwardDrops,omitempty"`
	// InputFilters are input chains that drop or reject some packets.
	InputFilters []Chain `json:"inputFilters,omitempty"`
	// IPTablesLegacy says that the chains of table ip filter are those of iptables-legacy.
	IPTablesLegacy bool `json:"iptablesLegacy,omitempty"`
	// IPTablesFiles are the files from which iptables rules are loaded at boot.
	IPTablesFiles []string `json:"iptablesFiles,omitempty"`
	// KeptTables are those of /etc/nftables.conf, such as "inet filter".
	KeptTables []string `json:"keptTables,omitempty"`
	// ForwardAccepts are those of their rules that accept whole ranges.
	ForwardAccepts []ForwardAccept `json:"forwardAccepts,omitempty"`
	// Firewalls are firewalld and ufw, where active.
	Firewalls []string `json:"firewalls,omitempty"`

	// Versions are what programs say of themselves; a program that is missing is
	// not there.
	Versions map[string]string `json:"versions,omitempty"`
	Modules  map[string]string `json:"modules,omitempty"` // present, loadable, missing
	Units    map[string]Unit   `json:"units,omitempty"`

	// Leftovers are files of a cluster; Ours says that kubeinit has worked here, if only to
	// add the host to the mesh, and Member that it has run kubeadm here.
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
	ConfigDir  string `json:"configDir,omitempty"` // of CNI
}

// Filesystem is where a directory of the cluster is, if not on that of /var/lib.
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

// swapUnit is the name of one, as systemctl prints it: what other characters a path
// has is written as \x2d.
var swapUnit = regexp.MustCompile(`^[A-Za-z0-9:_.\\@-]{1,255}\.swap$`)

// Address is an address of an interface.
type Address struct {
	Interface string       `json:"interface"`
	Prefix    netip.Prefix `json:"prefix"`
	// Refused says that the kernel found another machine with it (IPv6).
	Refused bool `json:"refused,omitempty"`
}

// Route is a route of a host's main table.
type Route struct {
	Prefix netip.Prefix `json:"prefix"` // of length 0 for a default route
	Via    netip.Addr   `json:"via,omitzero"`
	Device string       `json:"device,omitempty"`
	// Protocol is who made it: kernel, static, bird or a number.
	Protocol string `json:"protocol,omitempty"`
}

// Listener is an open TCP port.
type Listener struct {
	Addr    netip.Addr `json:"addr"` // unspecified for all
	Port    uint16     `json:"port"`
	Process string     `json:"process,omitempty"` // empty if not known
}

// Chain is a base chain of nftables, or of the old iptables.
type Chain struct {
	Family string `json:"family"`
	Table  string `json:"table"`
	Chain  string `json:"chain"`
}

// ForwardAccept is a rule that lets pass what comes from a range, or goes there.
type ForwardAccept struct {
	Chain  Chain        `json:"chain"`
	Source bool         `json:"source"`
	Prefix netip.Prefix `json:"prefix"`
}

// Unit is a unit of systemd.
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

// Gather reads the facts of a host with one shell script, which changes nothing. The
// error is *ParseError if parts were not understood; the rest of the facts is returned
// with it. With any other error there are no facts.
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

// Bounds of what a host may say.
const (
	maxFacts    = 4 << 20 // bytes
	maxEntry    = 4096    // of a list
	maxValue    = 4096    // bytes of one value, but for that of meshd
	MaxProblems = 100
)

// parser reads the output of the script.
type parser struct {
	f        *Facts
	problems []string
	chain    chainReader
	entry    int
}

// Parse parses the output of facts.sh. It returns the facts of the valid lines, and the problems of the others.
func Parse(text string) (*Facts, []string) {
	p := &parser{
		f: &Facts{Versions: map[string]string{}, Modules: map[string]string{}, Units: map[string]Unit{}, MACs: map[string]string{}},
	}
	var last string
	for n, line := range strings.Split(strings.TrimSuffix(text, "\n"), "\n") {
		key, value, ok := strings.Cut(line, "\t")
		if n == 0 && line != "facts\t1" {
			p.problem(n, "want facts 1")
		}
		if last = line; n == 0 {
			continue
		}
		if !ok || len(value) > maxValue && key != "mesh" {
			p.problem(n, "no key, or a value of more than 4096 bytes: %.80q", line)
			continue
		}
		if p.entry++; p.entry > 20*maxEntry {
			p.problem(n, "too many lines")
			break
		}
		if err := p.line(key, value); err != nil {
			p.problem(n, "%s: %w", key, err)
		}
	}
	if last != "end\t1" {
		p.problems = append(p.problems, "the end is missing")
	}
	p.finish()
	return p.f, p.problems
}

func (p *parser) problem(line int, format string, args ...any) {
	if len(p.problems) < MaxProblems {
		p.problems = append(p.problems, fmt.Errorf("line %d: "+format, append([]any{line + 1}, args...)...).Error())
	}
}

// finish makes what needs all lines.
func (p *parser) finish() {
	if p.f.Units["firewalld"].Active == "active" || slices.ContainsFunc(p.f.InputFilters, func(c Chain) bool { return c.Table == "firewalld" }) {
		p.f.Firewalls = append(p.f.Firewalls, "firewalld")
	}
}

// line takes one fact.
func (p *parser) line(key, value string) (err error) {
	f := p.f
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
		err = add(map[string]*[]string{"noplugin": &f.MissingPlugins, "iptableskept": &f.IPTablesFiles}[key], value)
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
		err = p.amount(key, value)
	case "address", "link", "route", "route6", "listen", "nft", "nftdrop", "legacy":
		err = p.network(key, value)
	case "hears":
		if !interfaceName.MatchString(value) {
			return fmt.Errorf("%.80q is not an interface", value)
		}
		err = add(&f.RAInterfaces, value)
	case "forward":
		f.Forwarding = value == "1"
	case "resolv", "upstream":
		err = p.nameserver(key, value)
	case "version", "module", "unit":
		err = p.software(key, value)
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
	case "nftrun":
		f.Versions["nft"] = ""
	case "end":
	case "missing":
		err = fmt.Errorf("%.40q is not installed", value)
	default:
		err = fmt.Errorf("unknown key")
	}
	return err
}

func add(list *[]string, value string) error {
	if len(*list) >= maxEntry {
		return fmt.Errorf("more than %d entries", maxEntry)
	}
	*list = append(*list, value)
	return nil
}

func (p *parser) amount(key, value string) error {
	fields := strings.Fields(value)
	numbers := make([]int64, 0, 2)
	for _, field := range fields {
		if n, err := strconv.ParseInt(field, 10, 64); err == nil && n >= 0 && n < 1<<50 {
			numbers = append(numbers, n)
		}
	}
	f := p.f
	switch {
	case key == "cpus" && len(numbers) == 1 && numbers[0] < 1<<20:
		f.CPUs = int(numbers[0])
	case key == "disk" && len(numbers) == 2:
		f.Disk, f.DiskFree = numbers[0]<<10, numbers[1]<<10
	case key == "filesystem" && len(numbers) == 2 && len(fields) == 3 && strings.HasPrefix(fields[0], "/var/lib/") && len(f.Filesystems) < maxEntry:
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

func (p *parser) nameserver(key, value string) error {
	fields := strings.Fields(value)
	if len(fields) < 2 {
		return fmt.Errorf("%.80q names no server", value)
	}
	if key == "resolv" {
		return add(&p.f.Nameservers, fields[1])
	}
	return add(&p.f.Upstreams, fields[1])
}

func (p *parser) software(key, value string) error {
	name, rest, _ := strings.Cut(value, " ")
	f := p.f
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

package facts

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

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
		// The value of the key "mesh" is the whole status of meshd, as JSON, and may exceed maxValue.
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

// parseLine stores the fact of one line. facts.sh shows which command or file provides the value of each key. For a key
// such as "vrrp" or "cri", the value does not matter: the script prints the line only if the fact is true.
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
		// Both kinds of names become part of shell commands, so they must be safe apart from their slashes.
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
	// numbers gets the numeric fields. The upper limit keeps the conversion from KiB to bytes (<<10) from overflowing.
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

// swapUnit matches the name of a swap unit as systemctl prints it. systemd writes all other characters of a path as
// escape sequences, such as \x2d.
var swapUnit = regexp.MustCompile(`^[A-Za-z0-9:_.\\@-]{1,255}\.swap$`)

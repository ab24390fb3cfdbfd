package actiontest

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"io/fs"
	"maps"
	"path"
	"slices"
	"strconv"
	"strings"
)

// program returns the simulation of a command. A program from Handle takes precedence over the built-in programs.
//
// Each built-in program is a method in this file with the signature of Program, so it returns the output and the exit
// status. The methods support only the arguments that kubeinit passes, and run with mu held.
func (m *Machine) program(name string) (Program, bool) {
	if p, found := m.commands[name]; found {
		return p, true
	}
	p, found := map[string]Program{
		"install": m.install, "sync": quiet, "sh": m.sh, "ln": m.ln, "mv": m.mv, "rm": m.rm, "rmdir": m.rmdir,
		"chmod": m.chmod, "chown": m.chown, "sha256sum": m.sha256sum, "sysctl": m.sysctl, "modprobe": m.modprobe,
		"systemctl": m.systemctl, "apt-get": m.aptGet, "apt-mark": m.aptMark, "dpkg-query": m.dpkgQuery, "test": m.test,
		"ctr": m.ctr, "true": quiet, "false": func([]string, []byte) (string, int) { return "", 1 },
	}[name]
	return p, found
}

// quiet is a Program that succeeds without any output or effect.
func quiet([]string, []byte) (string, int) { return "", 0 }

// parseArgs splits arguments into flags with their values, and operands. valued has the letters of the short flags that
// take the next argument as their value.
func parseArgs(args []string, valued string) (flags map[string]string, rest []string) {
	flags = map[string]string{}
	for i := 0; i < len(args); i++ {
		a := args[i]
		switch {
		case a == "--":
			return flags, append(rest, args[i+1:]...)
		case strings.HasPrefix(a, "--"):
			key, value, _ := strings.Cut(a, "=")
			flags[key] = value
		case strings.HasPrefix(a, "-") && strings.Contains(valued, a[1:]) && i+1 < len(args):
			flags[a] = args[i+1]
			i++
		case strings.HasPrefix(a, "-") && len(a) > 1:
			flags[a] = ""
		default:
			rest = append(rest, a)
		}
	}
	return flags, rest
}

// octal parses a mode as chmod takes it. An invalid mode is 0.
func octal(s string) fs.FileMode {
	n, _ := strconv.ParseUint(s, 8, 32)
	mode := fs.FileMode(n & 0o777)
	for bit, flag := range map[uint64]fs.FileMode{0o4000: fs.ModeSetuid, 0o2000: fs.ModeSetgid, 0o1000: fs.ModeSticky} {
		if n&bit != 0 {
			mode |= flag
		}
	}
	return mode
}

// install simulates install(1). With -d it creates directories, and otherwise it copies one file.
func (m *Machine) install(args []string, _ []byte) (string, int) {
	flags, rest := parseArgs(args, "mog")
	uid, _ := strconv.Atoi(flags["-o"])
	gid, _ := strconv.Atoi(flags["-g"])
	mode := octal(flags["-m"])
	if _, dir := flags["-d"]; dir {
		for _, d := range rest {
			m.makeParents(d)
			if n, found := m.files[d]; found && !n.mode.IsDir() {
				return "install: not a directory", 1
			}
			m.files[d] = node{mode: fs.ModeDir | mode, uid: uid, gid: gid}
		}
		return "", 0
	}
	from, found := m.files[rest[0]]
	if !found {
		return "install: cannot stat " + rest[0] + ": No such file or directory", 1
	}
	if _, found := m.files[path.Dir(rest[1])]; !found {
		if _, makes := flags["-D"]; !makes {
			return "install: cannot create " + rest[1], 1
		}
		m.makeParents(rest[1])
	}
	m.files[rest[1]] = node{mode: mode, uid: uid, gid: gid, data: from.data}
	return "", 0
}

// sh simulates only the script that appends its input to the journal. The arguments are
// "-c SCRIPT kubeinit-journal PATH LENGTH", where LENGTH is the length of the input.
func (m *Machine) sh(args []string, stdin []byte) (string, int) {
	if len(args) != 5 || args[2] != "kubeinit-journal" {
		return "sh: unknown script", 127
	}
	if args[4] != strconv.Itoa(len(stdin)) {
		return "", 74 // the input is incomplete
	}
	m.append(args[3], stdin)
	return "", 0
}

func (m *Machine) ln(args []string, _ []byte) (string, int) {
	flags, rest := parseArgs(args, "")
	if _, symbolic := flags["-s"]; !symbolic {
		return "ln: no hard links here", 1
	}
	m.files[rest[1]] = node{mode: fs.ModeSymlink | 0o777, link: rest[0]}
	return "", 0
}

func (m *Machine) mv(args []string, _ []byte) (string, int) {
	_, rest := parseArgs(args, "")
	n, found := m.files[rest[0]]
	if !found {
		return "mv: cannot stat " + rest[0], 1
	}
	delete(m.files, rest[0])
	m.files[rest[1]] = n
	return "", 0
}

func (m *Machine) rm(args []string, _ []byte) (string, int) {
	_, rest := parseArgs(args, "")
	for _, name := range rest {
		for _, b := range m.below(name) {
			delete(m.files, b)
		}
		delete(m.files, name)
	}
	return "", 0
}

func (m *Machine) rmdir(args []string, _ []byte) (string, int) {
	_, rest := parseArgs(args, "")
	for _, name := range rest {
		if n, found := m.files[name]; !found || !n.mode.IsDir() {
			return "rmdir: no directory " + name, 1
		}
		if len(m.below(name)) == 0 {
			delete(m.files, name)
		}
	}
	return "", 0
}

func (m *Machine) chmod(args []string, _ []byte) (string, int) {
	_, rest := parseArgs(args, "")
	n, found := m.files[rest[1]]
	if !found {
		return "chmod: cannot access " + rest[1], 1
	}
	n.mode = n.mode.Type() | octal(rest[0])
	m.files[rest[1]] = n
	return "", 0
}

func (m *Machine) chown(args []string, _ []byte) (string, int) {
	_, rest := parseArgs(args, "")
	n, found := m.files[rest[1]]
	if !found {
		return "chown: cannot access " + rest[1], 1
	}
	u, g, _ := strings.Cut(rest[0], ":")
	n.uid, _ = strconv.Atoi(u)
	n.gid, _ = strconv.Atoi(g)
	m.files[rest[1]] = n
	return "", 0
}

func (m *Machine) sha256sum(args []string, _ []byte) (string, int) {
	_, rest := parseArgs(args, "")
	n, found := m.files[rest[0]]
	if !found {
		return "sha256sum: " + rest[0] + ": No such file or directory", 1
	}
	sum := sha256.Sum256([]byte(n.data))
	return hex.EncodeToString(sum[:]) + "  " + rest[0] + "\n", 0
}

func (m *Machine) sysctl(args []string, _ []byte) (string, int) {
	flags, rest := parseArgs(args, "")
	_, ignores := flags["-e"]
	_, writes := flags["-w"]
	var out strings.Builder
	for _, arg := range rest {
		key, value, _ := strings.Cut(arg, "=")
		old, found := m.sysctls[key]
		switch {
		case !found && ignores: // -e skips an unknown key
		case !found:
			return "sysctl: cannot stat /proc/sys/" + strings.ReplaceAll(key, ".", "/"), 255
		case writes:
			m.sysctls[key] = strings.Join(strings.Fields(value), "\t") // as the kernel prints numbers
		default:
			out.WriteString(key + " = " + old + "\n")
		}
	}
	return out.String(), 0
}

// modprobe knows every module except "nonexistent". The module "silent" is built in, and has no entry in /sys/module.
func (m *Machine) modprobe(args []string, _ []byte) (string, int) {
	flags, rest := parseArgs(args, "")
	name := strings.ReplaceAll(rest[0], "-", "_")
	_, dryRun := flags["-n"]
	if _, removes := flags["-r"]; removes {
		delete(m.modules, name)
		delete(m.files, "/sys/module/"+name)
		return "", 0
	}
	if name == "nonexistent" {
		return "modprobe: FATAL: Module nonexistent not found in directory /lib/modules/6.12", 1
	}
	_, loaded := m.files["/sys/module/"+name]
	if dryRun && !loaded && name != "silent" {
		return "insmod /lib/modules/6.12/" + name + ".ko\n", 0
	}
	if !dryRun && !loaded {
		m.modules[name] = true
		m.files["/sys/module/"+name] = node{mode: fs.ModeDir | 0o755}
	}
	return "", 0
}

// systemctl simulates daemon-reload, show and the verbs of unit.do. It finds unit files only in /etc/systemd/system.
func (m *Machine) systemctl(args []string, _ []byte) (string, int) {
	_, rest := parseArgs(args, "")
	verb := rest[0]
	if verb == "daemon-reload" {
		for name, u := range m.units {
			u.loaded = m.files["/etc/systemd/system/"+name].data
			m.units[name] = u
		}
		return "", 0
	}
	name := rest[1]
	file, found := m.files["/etc/systemd/system/"+name]
	u := m.units[name]
	if verb == "show" {
		return showUnit(u, found), 0
	}
	if !found && !u.active && !u.failed {
		return "Unit " + name + " not found.", 5
	}
	if code := u.do(verb, file.data); code != 0 {
		return "Job for " + name + " failed.", code
	}
	m.units[name] = u
	return "", 0
}

// showUnit returns the output of "systemctl show". found says whether the unit file exists.
func showUnit(u unit, found bool) string {
	load, file, active := "not-found", "", "inactive"
	if found {
		load, file = "loaded", "disabled"
	}
	if u.enabled {
		file = "enabled"
	}
	if u.masked {
		load, file = "masked", "masked"
	}
	if u.failed {
		active = "failed"
	}
	if u.active {
		active = "active"
	}
	return fmt.Sprintf("LoadState=%s\nActiveState=%s\nUnitFileState=%s\n", load, active, file)
}

// startLimit is the number of starts after which systemd refuses to start a unit (DefaultStartLimitBurst in
// systemd-system.conf(5)). systemd forgets the starts after ten seconds. A Machine has no clock, so a Machine behaves
// like a host that runs all commands within those ten seconds.
const startLimit = 5

// do runs a systemctl verb, and returns the exit status. file is the content of the unit file. A unit whose file
// contains "broken" does not start.
func (u *unit) do(verb, file string) int {
	switch verb {
	case "enable", "disable":
		u.enabled = verb == "enable"
	case "stop":
		u.active = false
	case "reset-failed":
		u.recentStarts, u.failed = 0, false
	case "reload-or-restart":
		if strings.Contains(file, "broken") {
			return 1
		}
	case "start", "restart":
		if strings.Contains(file, "broken") {
			u.active = false
			return 1
		}
		if verb == "restart" || !u.active {
			if u.recentStarts == startLimit {
				return 1
			}
			u.recentStarts++
			u.starts++
		}
		if u.loaded == "" {
			u.loaded = file
		}
		u.active = true
	default:
		return 1
	}
	return 0
}

// aptGet simulates "apt-get purge" and "apt-get install". An operand of install is NAME, NAME=VERSION with an optional
// wildcard, or the path of a package file. A verb without operands, such as update, does nothing.
func (m *Machine) aptGet(args []string, _ []byte) (string, int) {
	flags, rest := parseArgs(args, "o")
	_, simulate := flags["--simulate"]
	var out strings.Builder
	for _, spec := range rest[min(1, len(rest)):] {
		name, version, pinned := strings.Cut(spec, "=")
		if rest[0] == "purge" {
			m.purge(&out, name, simulate)
			continue
		}
		if _, found := m.files[spec]; found && path.IsAbs(spec) { // a file named NAME_VERSION_ARCHITECTURE.deb
			parts := strings.Split(path.Base(spec), "_")
			m.installPackage(&out, parts[0], parts[1], simulate)
			continue
		}
		// Take the first version in the archive that matches. If none matches, only the installed version is acceptable.
		matches := func(offered string) bool {
			ok, _ := path.Match(version, offered) // a malformed pattern matches nothing
			return ok || !pinned
		}
		if i := slices.IndexFunc(m.archive[name], matches); i >= 0 {
			version = m.archive[name][i]
		}
		if !slices.Contains(m.archive[name], version) && m.packages[name] != version {
			return "E: Version '" + version + "' for '" + name + "' was not found", 100
		}
		if m.packages[name] != version {
			m.installPackage(&out, name, version, simulate)
		}
		for _, d := range m.depends[name] {
			if m.packages[d] == "" {
				m.installPackage(&out, d, m.archive[d][0], simulate)
			}
		}
	}
	return out.String(), 0
}

// purge removes a package and, as apt does, the packages that depend on it.
func (m *Machine) purge(out *strings.Builder, name string, simulate bool) {
	for other := range m.packages {
		if slices.Contains(m.depends[other], name) {
			m.purge(out, other, simulate)
		}
	}
	fmt.Fprintf(out, "Purg %s [%s]\n", name, m.packages[name])
	if !simulate {
		delete(m.packages, name)
	}
}

// installPackage prints apt's line for the installation of a package, and installs the package unless simulate is set.
func (m *Machine) installPackage(out *strings.Builder, name, version string, simulate bool) {
	old := ""
	if v := m.packages[name]; v != "" {
		old = "[" + v + "] "
	}
	fmt.Fprintf(out, "Inst %s %s(%s test:1 [amd64])\n", name, old, version)
	if !simulate {
		m.packages[name] = version
	}
}

func (m *Machine) aptMark(args []string, _ []byte) (string, int) {
	for _, name := range args[1:] {
		switch args[0] {
		case "hold":
			m.held[name] = true
		case "unhold":
			delete(m.held, name)
		}
	}
	if args[0] == "showhold" {
		return strings.Join(slices.Sorted(maps.Keys(m.held)), "\n"), 0
	}
	return "", 0
}

// ReadOnlySysctls is a file with which "test -w" fails below /proc/sys, as in a container.
const ReadOnlySysctls = "/run/read-only-sysctls"

// test knows only -e, and -w below /proc/sys.
func (m *Machine) test(args []string, _ []byte) (string, int) {
	if len(args) == 2 && args[0] == "-w" && strings.HasPrefix(args[1], "/proc/sys/") {
		if _, readOnly := m.files[ReadOnlySysctls]; readOnly {
			return "", 1
		}
		return "", 0
	}
	if len(args) != 2 || args[0] != "-e" {
		return "test: unknown test", 2
	}
	n, found := m.files[args[1]]
	if found && n.mode&fs.ModeSymlink != 0 {
		_, found = m.files[n.link]
	}
	if !found {
		return "", 1
	}
	return "", 0
}

// dpkgQuery prints "NAME VERSION installed" for each named package, or for all packages if none is named.
func (m *Machine) dpkgQuery(args []string, _ []byte) (string, int) {
	_, rest := parseArgs(args, "f")
	if len(rest) == 0 {
		rest = slices.Sorted(maps.Keys(m.packages))
	}
	var out strings.Builder
	code := 0
	for _, name := range rest {
		v, found := m.packages[name]
		if !found {
			out.WriteString("dpkg-query: no packages found matching " + name + "\n")
			code = 1
			continue
		}
		out.WriteString(name + " " + v + " installed\n")
	}
	return out.String(), code
}

// ctr simulates "ctr images". A simulated image archive is a list of image names, separated by white space.
func (m *Machine) ctr(args []string, stdin []byte) (string, int) {
	_, rest := parseArgs(args, "n")
	switch strings.Join(rest[:2], " ") {
	case "images ls":
		var out strings.Builder
		for ref, pinned := range m.images {
			if unfiltered := len(rest) == 2; pinned || unfiltered { // the only filter that kubeinit passes selects pinned images
				out.WriteString(ref + "\n")
			}
		}
		return out.String(), 0
	case "images import":
		data := string(stdin)
		if rest[2] != "-" {
			n, found := m.files[rest[2]]
			if !found {
				return "ctr: open " + rest[2] + ": no such file or directory", 1
			}
			data = n.data
		}
		for ref := range strings.FieldsSeq(data) {
			m.images[ref] = false
		}
		return "", 0
	case "images label":
		if _, found := m.images[rest[2]]; !found {
			return "ctr: image not found", 1
		}
		m.images[rest[2]] = true
		return "", 0
	case "images rm":
		for _, ref := range rest[2:] {
			delete(m.images, ref)
		}
		return "", 0
	}
	return "ctr: unknown command", 1
}

package serverconf

import (
	"cmp"
	"fmt"
	"net/netip"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"github.com/planetmesh/planetmesh/overlay/openvpn"
)

// reader turns options into a Report in two steps. First, add classifies each option by its rule in table.go, and keeps
// the supported options. Then finish calls the read methods, which look the options up and fill in the Server.
// A read method returns no error: it adds a refusal to the Report and continues.
type reader struct {
	Report
	server *Server // the Server under construction; finish publishes it as Report.Server if there is no refusal
	file   string  // the main file, which a refusal names if its option has no file

	options       []Option // the supported options, in their order
	includes      int      // the number of files that "config" has included
	unknownIgnore []string // the arguments of ignore-unknown-option
	ignoresAll    bool     // "setenv FORWARD_COMPATIBLE 1" is set, so all unknown options are ignored
}

// maxIncludes limits the number of included files. The limit also stops a file that includes itself.
const maxIncludes = 32

func newReader(source Source) *reader {
	s := &Server{Version: cmp.Or(source.Version, DefaultVersion), dir: filepath.Dir(source.File)}
	if source.Tunnel {
		s.Tunnel = new(Tunnel)
	}
	return &reader{server: s, file: source.File}
}

// addLines adds options of the command line, which have no line numbers.
func (r *reader) addLines(lines []string) {
	for _, line := range lines {
		options, faults := ParseText(commandLine, line)
		r.Refusals = append(r.Refusals, faults...)
		for _, o := range options {
			o.Line = 0
			r.add(o)
		}
	}
}

func (r *reader) addText(file, text string) {
	options, faults := ParseText(file, text)
	r.Refusals = append(r.Refusals, faults...)
	for _, o := range options {
		r.add(o)
	}
}

// WithoutSetenvOpt turns "setenv opt NAME ARGS" into the option "NAME ARGS". optional reports that o had this form,
// in which OpenVPN ignores an unknown NAME.
func WithoutSetenvOpt(o Option) (_ Option, optional bool) {
	if o.Name != "setenv" || o.arg(0) != "opt" || len(o.Args) < 2 {
		return o, false
	}
	o.Name = o.Args[1]
	o.Args = o.Args[2:]
	return o, true
}

// add applies the rule of an option. It handles config, cd and ignore-unknown-option at once, because they affect the
// options that follow. It keeps the other supported options for finish.
func (r *reader) add(o Option) {
	o, optional := WithoutSetenvOpt(o)
	if o.Name == "setenv" && slices.Equal(o.Args, []string{"FORWARD_COMPATIBLE", "1"}) {
		r.ignoresAll = true
	}
	isModeServer := o.Name == "mode" && o.arg(0) == "server"
	if o.Name == "server" || o.Name == "server-bridge" || o.Name == "server-ipv6" || isModeServer {
		r.IsServer = true
	}
	rules := ruleOf()
	if r.server.Tunnel != nil {
		rules = tunnelRuleOf()
	}
	switch rule := rules[o.Name]; {
	case rule == nil && (optional || r.ignoresAll || slices.Contains(r.unknownIgnore, o.Name)):
		r.Ignored = append(r.Ignored, o)
	case rule == nil:
		r.refuse(o, "OpenVPN 2.4 to 2.7 has no such option", "correct or remove the line")
	case rule.refusal != "":
		r.refuse(o, rule.refusal, rule.fix)
	case rule.warning != "":
		r.warn(o, rule.warning, rule.fix)
	case !rule.supported: // the option has no effect that meshd would need to reproduce
		r.Ignored = append(r.Ignored, o)
	case len(o.Args) < rule.least:
		r.refuse(o, "a value is missing", "complete the line")
	case o.Name == "config":
		r.include(o)
	case o.Name == "cd":
		r.server.dir = resolve(r.server.dir, o.Args[0])
	case o.Name == "ignore-unknown-option":
		r.unknownIgnore = append(r.unknownIgnore, o.Args...)
	default:
		r.options = append(r.options, o)
	}
}

// include adds the options of the file that the option "config" names.
func (r *reader) include(o Option) {
	r.includes++
	if r.includes > maxIncludes {
		r.refuse(o, fmt.Sprintf("more than %d files are included, or a file includes itself", maxIncludes), "remove the line")
		return
	}
	path := resolve(r.server.dir, o.Args[0])
	text, err := ReadFile(path)
	if r.check(o, err) {
		r.Included = append(r.Included, path)
		r.addText(path, string(text))
	}
}

func resolve(dir, name string) string {
	if filepath.IsAbs(name) {
		return filepath.Clean(name)
	}
	return filepath.Join(dir, name)
}

// inJail returns the host's path of a file that a process names after its chroot to jail.
func inJail(jail, name string) string { return filepath.Join(jail, filepath.Join("/", name)) }

// path returns the file that an option names, or "" without the option.
func (r *reader) path(o Option) string {
	if !o.isSet() {
		return ""
	}
	return resolve(r.server.dir, o.Args[0])
}

// pathAfterChroot is like path, but for a file that OpenVPN opens after its chroot. base is the directory at which
// OpenVPN's lookup of the file begins.
func (r *reader) pathAfterChroot(o Option) (path, base string) {
	switch jail := r.path(r.last("chroot")); {
	case jail != "":
		return inJail(jail, o.Args[0]), jail
	case filepath.IsAbs(o.Args[0]):
		return r.path(o), "/"
	}
	return r.path(o), r.server.dir
}

// finish derives the Server from the collected options, unless an option was refused already. The order of the calls
// matters, because a read method may use the fields that an earlier method has set.
func (r *reader) finish() Report {
	switch {
	case len(r.Refusals) > 0:
	case r.server.Tunnel != nil:
		r.readTunnel()
	default:
		r.readSocket()
		r.readDevice()
		r.readAddresses()
		r.readCiphers()
		r.readPackets()
		r.readTLS()
		r.readKeys()
		r.readPeerChecks()
		r.readClients()
		r.readFiles()
	}
	if len(r.Refusals) == 0 {
		r.Server = r.server
	}
	return r.Report
}

// refuse adds a refusal of an option. The message offers RunBeside after the given fix, which may be empty.
func (r *reader) refuse(o Option, problem, fix string) {
	if fix != "" {
		fix += ", or "
	}
	o.File = cmp.Or(o.File, r.file)
	r.Refusals = append(r.Refusals, o.Message(problem, fix+RunBeside))
}

func (r *reader) warn(o Option, problem, fix string) {
	r.Warnings = append(r.Warnings, o.Message(problem, fix))
}

// check refuses o if err is not nil. It reports whether err is nil.
func (r *reader) check(o Option, err error) bool {
	if err != nil {
		r.refuse(o, err.Error(), "")
	}
	return err == nil
}

// all returns the options with one of some names, in their order.
func (r *reader) all(names ...string) []Option {
	return slices.DeleteFunc(slices.Clone(r.options), func(o Option) bool { return !slices.Contains(names, o.Name) })
}

// last returns the last option with one of the names, because a later option overrides an earlier option.
// Without such an option, it returns the zero Option.
func (r *reader) last(names ...string) Option {
	for _, o := range slices.Backward(r.options) {
		if slices.Contains(names, o.Name) {
			return o
		}
	}
	return Option{}
}

func (r *reader) has(name string) bool { return r.last(name).isSet() }

// allowOnly refuses the last option with a name unless its first argument is one of the values. It accepts a missing
// option, and an option without arguments.
func (r *reader) allowOnly(name string, values ...string) {
	if o := r.last(name); len(o.Args) > 0 && !slices.Contains(values, o.Args[0]) {
		r.refuseValue(o, o.Args[0])
	}
}

func (r *reader) refuseValue(o Option, value string) {
	r.refuse(o, fmt.Sprintf("meshd does not support %.60q", value), "")
}

// number returns argument i of o, or fallback if o has no such argument. If the argument is not a number from least to
// most, number refuses o and returns fallback. For example, r.number(o, 0, 1194, 1, 65535) reads a port with the default 1194.
func (r *reader) number(o Option, i, fallback, least, most int) int {
	if i >= len(o.Args) {
		return fallback
	}
	n, err := strconv.Atoi(o.Args[i])
	if err != nil || n < least || n > most {
		r.refuse(o, fmt.Sprintf("%.20q is not a number from %d to %d", o.Args[i], least, most), "correct the line")
		return fallback
	}
	return n
}

const maxNumber = 1<<31 - 1

// seconds is like number, for a duration in seconds.
func (r *reader) seconds(o Option, i, fallback int) time.Duration {
	return time.Duration(r.number(o, i, fallback, 0, maxNumber)) * time.Second
}

// address returns argument i of o as an IPv4 address. For any other text, it refuses o and returns the zero address.
func (r *reader) address(o Option, i int) netip.Addr {
	a, err := parseAddress4(o.arg(i))
	r.check(o, err)
	return a
}

// readFiles reads the options of the status file and of the lease file.
func (r *reader) readFiles() {
	s := r.server
	const defaultFormat, lastFormat = 1, 3
	format := r.number(r.last("status-version"), 0, defaultFormat, 1, lastFormat)
	s.Status = StatusFile{
		Path: r.path(r.last("status")), Version: format, Interval: time.Minute,
		release: s.Version, transport: s.Transport, ipv4Only: s.IPv4Only,
	}
	for _, o := range r.all("status") { // a line without an interval keeps the previous interval
		s.Status.Interval = r.seconds(o, 1, int(s.Status.Interval/time.Second))
	}
	// In "ifconfig-pool-persist FILE [SECONDS]", 0 seconds make the file read-only. Any other interval has the same effect
	// here as no interval, so the fallback of 1 only stands for "not 0".
	persist := r.last("ifconfig-pool-persist")
	s.Leases = LeaseFile{Path: r.path(persist), Fixed: r.seconds(persist, 1, 1) == 0, withIPv6: s.Version > V24}
	s.Leases.written = s.Leases.Path != "" && !s.Leases.Fixed && !s.DuplicateCN // with duplicate-cn, OpenVPN records no names
}

func (r *reader) warnOfUser() {
	if o := r.last("user"); o.isSet() {
		r.warn(o, "meshd does not change to this user", "the unit of meshd limits the privileges of the process instead")
	}
}

// readClients reads the options that apply to all clients, and the location of the client-config-dir.
// It keeps the options user and group only so that CheckHost can tell which files of clients OpenVPN can read.
func (r *reader) readClients() {
	s := r.server
	s.ClientToClient = r.has("client-to-client")
	s.DuplicateCN = r.has("duplicate-cn")
	limit := r.last("max-clients")
	s.MaxClients = r.number(limit, 0, openvpn.DefaultMaxClients, 1, maxNumber)
	if s.MaxClients > openvpn.MaxClients {
		s.MaxClients = openvpn.MaxClients
		r.warn(limit, fmt.Sprintf("meshd serves at most %d clients at once", s.MaxClients), "")
	}
	r.warnOfUser()
	s.clientDir = clientDir{exclusive: r.has("ccd-exclusive"), user: r.last("user").arg(0), group: r.last("group").arg(0)}
	if o := r.last("client-config-dir"); o.isSet() {
		s.clientDir.path, s.clientDir.base = r.pathAfterChroot(o)
		s.clientDir.jail = r.path(r.last("chroot"))
	} else if s.clientDir.exclusive {
		r.refuse(r.last("ccd-exclusive"), "client-config-dir is missing", "add that line")
	}
	r.readPush()
}

package vyos

import (
	"fmt"
	"net/netip"
	"regexp"
	"strconv"
	"strings"

	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/overlay/openvpn"
)

// given is a value of the router and its line; line 0 means that the router
// says nothing.
type given[T any] struct {
	v    T
	line int
}

func (g given[T]) or(otherwise T) T {
	if g.line == 0 {
		return otherwise
	}
	return g.v
}

// put sets a value, and reports the line that it overrides.
func put[T any](e *entry, field *given[T], v T, s setting) {
	if field.line > 0 && field.line != s.line {
		e.pass(field.line, s.source+" is set again")
	}
	*field = given[T]{v, s.line}
}

// entry is one tunnel of a router while it is read: first what the router's
// openvpn is told, then what the gateway's end has to be.
type entry struct {
	im    *importer
	node  *node // nil for an .ovpn file
	iface string
	line  int
	name  string

	// The router's end.
	protocol   given[string] // udp, tcp-client or tcp-server
	localHost  given[string]
	localPort  given[uint16]
	remotePort given[uint16]
	unbound    given[string] // what makes the router send from any port
	remotes    []given[string]
	addrs      [2][2]given[netip.Addr] // IPv4 and IPv6, each local and remote
	cipherSaid given[openvpn.Cipher]
	offered    given[[]openvpn.Cipher]
	keySize    given[int]
	digest     given[openvpn.Digest]
	ping       given[int] // seconds
	restart    given[int]
	static     given[secret]
	direction  given[openvpn.Direction]
	role       given[string] // tls-client or tls-server
	wrap       given[secret]
	wrapKind   openvpn.Wrap
	authority  given[secret]
	ownCert    given[secret]
	prints     given[string]
	usage      given[string]
	persistent bool

	// What needs no second look.
	framing  openvpn.Framing
	fragment int
	mtu      int
	tlsMin   string

	// The gateway's end.
	gateway

	files   []File
	missing []Missing
	failed  bool
}

// secret is a file of the router: its text if the configuration has it, else
// its name.
type secret struct {
	text string
	from string
}

func (e *entry) warn(line int, fix, format string, args ...any) {
	if line == 0 {
		line = e.line
	}
	e.im.warn(line, fix, "%s: %s", e.iface, fmt.Sprintf(format, args...))
}

// refuse says why the tunnel cannot be imported.
func (e *entry) refuse(line int, fix, format string, args ...any) {
	e.failed = true
	e.warn(line, fix, format+"; not imported", args...)
}

// pass notes a line that concerns only the router.
func (e *entry) pass(line int, said string) {
	e.im.out.Passed = append(e.im.out.Passed, Passed{line, said})
}

// hexKey matches a key given in place of a file name, which must not appear in a message.
var hexKey = regexp.MustCompile(`[0-9A-Fa-f]{32,}`)

// shown is a word of the router for a message.
func shown(s string) string {
	s = hexKey.ReplaceAllString(s, "…")
	if r := []rune(s); len(r) > 60 {
		s = string(r[:60]) + "…"
	}
	return strconv.Quote(s)
}

func count(n int) string {
	return textfmt.Plural(n, "one value", strconv.Itoa(n)+" values")
}

// readNode reads an interface of VyOS and reports whether the tunnel can be
// imported.
func (e *entry) readNode() bool {
	mode, line := e.node.value("mode")
	file, fileLine := e.node.value("config-file") // of EdgeOS
	switch {
	case !isInterface(e.iface):
		e.warn(0, "", "is not an interface name; skipped")
		return false
	case file != "":
		e.refuse(fileLine, "a copy of that file: meshd vyos --import FILE --prefix CIDR", "the settings are in %s on the router", shown(file))
		return false
	case mode == "client" || mode == "server":
		e.warn(line, "meshd openvpn --import reads a server", "mode %q is not site-to-site; skipped", mode)
		return false
	case e.node.get("disable") != nil:
		e.warn(e.node.at("disable"), "", "is disabled; skipped")
		return false
	case mode == "":
		e.refuse(0, "set interfaces openvpn "+e.iface+" mode site-to-site, if lines are missing here", "has no mode")
		return false
	case mode != "site-to-site":
		e.refuse(line, "site-to-site", "mode %s is unknown", shown(mode))
		return false
	}
	e.identity()
	e.settings()
	return e.finish()
}

// finish makes the gateway's end of what was read.
func (e *entry) finish() bool {
	if e.failed {
		return false // the rest would follow from it
	}
	e.addresses()
	e.transports()
	e.secrets()
	e.ciphers()
	e.keepalive()
	e.checkPersistence()
	if len(e.im.prefixes) == 0 {
		e.refuse(0, "--prefix CIDR", "nothing says what is behind the router")
	}
	if e.failed {
		return false
	}
	for _, f := range e.faults() {
		e.refuse(0, f.Want, "%s: %s", f.Field, f.Problem)
	}
	return !e.failed
}

// identity is the name: that in the description if Commands wrote it.
func (e *entry) identity() {
	e.name = e.iface
	text, _ := e.node.value("description")
	name, ours := strings.CutPrefix(strings.Join(strings.Fields(text), " "), descriptionPrefix)
	if ours && isName(name) {
		e.name = name
	}
}

// isName reports whether s can be the name of an attachment.
func isName(s string) bool {
	foreign := func(r rune) bool {
		return (r < '0' || r > '9') && (r < 'A' || r > 'Z') && (r < 'a' || r > 'z') && !strings.ContainsRune("._-", r)
	}
	return s != "" && len(s) <= 15 && !strings.ContainsFunc(s, foreign) && s != "." && s != ".."
}

// gateway is the other end of a router's tunnel, as meshd.yaml has it.
type gateway struct {
	mode         conf.Mode
	transport    string
	listen       uint16
	remote       string // empty means to learn it
	tunnel       conf.Tunnel
	cipher       openvpn.Cipher
	dataCiphers  []openvpn.Cipher
	auth         openvpn.Digest
	pingEvery    int // seconds
	pingRestart  int
	keyDirection openvpn.Direction
	wrapKey      string
	ca           bool
	fingerprints []string
}

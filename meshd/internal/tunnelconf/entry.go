package tunnelconf

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/meshd/internal/imported"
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
func put[T any](e *Entry, field *given[T], v T, s Option) {
	if field.line > 0 && field.line != s.Line {
		e.Pass(field.line, s.Source+" is set again")
	}
	*field = given[T]{v, s.Line}
}

// Entry is one tunnel of a router while it is read: first what the router's
// openvpn is told, then what the gateway's end has to be.
type Entry struct {
	// Name is the name of the attachment. It is the name of the interface unless the caller changes it before Finish.
	Name string

	router Router
	out    *imported.Result // gets the messages
	iface  string
	line   int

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

	files   []imported.File
	missing []imported.Missing
	failed  bool
}

// secret is a file of the router: its text if the configuration has it, else
// its name.
type secret struct {
	text string
	from string
}

// Warn adds a warning about the tunnel. Line 0 stands for the tunnel's first line.
func (e *Entry) Warn(line int, fix, format string, args ...any) {
	if line == 0 {
		line = e.line
	}
	e.out.Warn(line, fix, "%s: %s", e.iface, fmt.Sprintf(format, args...))
}

// Refuse says why the tunnel cannot be imported.
func (e *Entry) Refuse(line int, fix, format string, args ...any) {
	e.failed = true
	e.Warn(line, fix, format+"; not imported", args...)
}

// Pass notes a line that concerns only the router.
func (e *Entry) Pass(line int, said string) {
	e.out.Pass(line, said)
}

func count(n int) string {
	return textfmt.Plural(n, "one value", strconv.Itoa(n)+" values")
}

// Finish makes the gateway's end of what was read, and reports whether the tunnel can be imported.
func (e *Entry) Finish() bool {
	if e.failed {
		return false // the rest would follow from it
	}
	e.addresses()
	e.transports()
	e.secrets()
	e.ciphers()
	e.keepalive()
	e.checkPersistence()
	if len(e.router.Prefixes) == 0 {
		e.Refuse(0, "--prefix CIDR", "nothing says what is behind the router")
	}
	if e.failed {
		return false
	}
	for _, f := range e.faults() {
		e.Refuse(0, f.Want, "%s: %s", f.Field, f.Problem)
	}
	return !e.failed
}

// IsName reports whether s can be the name of an attachment.
func IsName(s string) bool {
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

// faults are what conf says about the entry alone.
func (e *Entry) faults() conf.Faults {
	_, err := conf.Parse("meshd.yaml", []byte("openvpn:\n"+e.YAML()))
	faults, _ := errors.AsType[conf.Faults](err)
	return faults
}

// Networks returns the tunnel addresses of both ends as host prefixes.
func (e *Entry) Networks() (list []netip.Prefix) {
	for _, addr := range slices.Concat(e.tunnel.Ours(), e.tunnel.Theirs()) {
		list = append(list, netip.PrefixFrom(addr, addr.BitLen()))
	}
	return list
}

// Files returns the files that the entry names: those whose content the router's configuration had, and the others.
func (e *Entry) Files() ([]imported.File, []imported.Missing) { return e.files, e.missing }

// Interface returns the name of the tunnel on the router.
func (e *Entry) Interface() string { return e.iface }

// Ping returns the router's ping interval in seconds, and the line that sets the interval, or 0.
func (e *Entry) Ping() (seconds, line int) { return e.ping.v, e.ping.line }

// PingRestart returns the router's ping timeout in seconds, and the line that sets the timeout, or 0.
func (e *Entry) PingRestart() (seconds, line int) { return e.restart.v, e.restart.line }

// CA returns the CA certificates if they are inline, and the line that sets the CA, or 0.
func (e *Entry) CA() (text string, line int) { return e.authority.v.text, e.authority.line }

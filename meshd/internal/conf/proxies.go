package conf

import (
	"cmp"
	"crypto/sha256"
	"crypto/subtle"
	"fmt"
	"net"
	"net/netip"
	"os"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/internal/text/yamldoc"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// Proxies are the keys that connect a gateway with device netstack to its host. Such a gateway has no network interface,
// so the programs of the host reach the mesh only through a proxy or a forwarded port.
type Proxies struct {
	Listen  netip.AddrPort // the address of the SOCKS5 and HTTP proxy; the zero value means no proxy
	Auth    ProxyAuth
	Forward []Forward
	Expose  []Expose
	LAN     []netip.Prefix // the networks that other sites reach through sockets of the host
}

// IsZero reports whether none of the keys is set.
func (p Proxies) IsZero() bool {
	return !p.Listen.IsValid() && len(p.Forward)+len(p.Expose)+len(p.LAN) == 0
}

// ProxyAuth is the user name and password that the proxy requires. The zero value requires none.
type ProxyAuth struct {
	File   string            // the path of a file with USER:PASSWORD
	Digest [sha256.Size]byte // the digest of USER:PASSWORD, as Load found it
}

// Required reports whether clients must authenticate.
func (a ProxyAuth) Required() bool { return a.File != "" }

// Accepts reports whether credentials of the form USER:PASSWORD are those of the file.
func (a ProxyAuth) Accepts(credentials []byte) bool {
	digest := sha256.Sum256(credentials)
	return subtle.ConstantTimeCompare(digest[:], a.Digest[:]) == 1
}

// readProxyAuth reads the file of proxyAuth. SOCKS5 limits each part to 255 bytes (RFC 1929, section 2).
func (p *parser) readProxyAuth(a *ProxyAuth) {
	text, problem, want := readFile(a.File, secretFile)
	line := strings.TrimSpace(string(text))
	user, password, _ := strings.Cut(line, ":")
	switch {
	case problem != "":
		p.Fault("proxyAuth", a.File+": "+problem, want)
	case user == "" || password == "" || max(len(user), len(password)) > 255 || strings.Contains(line, "\n"):
		p.Fault("proxyAuth", a.File+": has no valid credentials", "one line USER:PASSWORD, each of 1 to 255 bytes")
	default:
		a.Digest = sha256.Sum256([]byte(line))
	}
}

// Forward passes a port of this host on into the mesh, as ssh -L does.
type Forward struct {
	Protocol string // tcp or udp
	Listen   netip.AddrPort
	To       string // HOST:PORT in the mesh
}

// Expose passes a port of this gateway in the mesh on to an address that the host reaches, as ssh -R does.
type Expose struct {
	Protocol string // tcp or udp
	Port     uint16
	To       string // HOST:PORT
}

// WantListen describes what ParseListen reads.
const WantListen = "a port on loopback, such as 1080, or ADDRESS:PORT"

const maxForwards = 256

var loopback = netip.AddrFrom4([4]byte{127, 0, 0, 1})

// ParseListen reads a port, which means loopback, or an address with a port.
func ParseListen(text string) (netip.AddrPort, error) {
	if port, err := portNumber(strings.TrimPrefix(strings.TrimPrefix(text, "localhost:"), ":")); err == nil {
		return netip.AddrPortFrom(loopback, port), nil
	}
	addr, err := netip.ParseAddrPort(text)
	if err != nil || addr.Port() == 0 || addr.Addr().IsMulticast() {
		return netip.AddrPort{}, os.ErrInvalid
	}
	return netip.AddrPortFrom(addr.Addr().Unmap(), addr.Port()), nil
}

func (p *parser) proxyAuth(out *ProxyAuth) yamldoc.Read { return p.Path(&out.File) }

func (p *parser) proxyLAN(n *yaml.Node, field string) (list []netip.Prefix) {
	var seen []seenLAN
	p.List(n, field, "a list of prefixes", maxRoutes, func(n *yaml.Node, field string) {
		if prefix, ok := p.Prefix(n, field); ok && p.checkLAN(&seen, field, prefix) {
			list = append(list, prefix)
		}
	})
	return list
}

func (p *parser) forwards(n *yaml.Node, field string) (list []Forward) {
	const want = `"listen:" and "to:"`
	p.List(n, field, "a list of ports, each with "+want, maxForwards, func(n *yaml.Node, field string) {
		f := Forward{Protocol: "tcp"}
		p.Mapping(n, field, want,
			yamldoc.Required("listen", `"listen:" with `+WantListen, yamldoc.Parsed(&p.Reader, &f.Listen, WantListen, ParseListen)),
			yamldoc.Required("to", `"to:" with HOST:PORT in the mesh`, p.target(&f.To, "HOST:PORT in the mesh, such as zurich:22 or 192.168.10.5:6443")),
			yamldoc.Optional("protocol", yamldoc.Word(&p.Reader, &f.Protocol, "tcp", "udp")),
		)
		list = append(list, f)
	})
	return list
}

func (p *parser) exposed(n *yaml.Node, field string) (list []Expose) {
	first := map[string]string{}
	p.List(n, field, `a list of ports, each with "port:"`, maxForwards, func(n *yaml.Node, field string) {
		e := Expose{Protocol: "tcp"}
		p.Mapping(n, field, `"port:", and optionally "to:"`,
			yamldoc.Required("port", `"port:" with the port in the mesh`, yamldoc.Number(&p.Reader, &e.Port, 1, 65535)),
			yamldoc.Optional("to", p.target(&e.To, "HOST:PORT, such as 127.0.0.1:8080")),
			yamldoc.Optional("protocol", yamldoc.Word(&p.Reader, &e.Protocol, "tcp", "udp")),
		)
		e.To = cmp.Or(e.To, netip.AddrPortFrom(loopback, e.Port).String())
		if !p.Broken(field) {
			p.Unique(first, e.Protocol+" port "+strconv.Itoa(int(e.Port)), field, "each port once")
		}
		list = append(list, e)
	})
	return list
}

// target reads HOST:PORT, the destination of a forwarded port. HOST may be the name of a site, which can be a number.
// So target checks only the length and the characters of a name, and not the rules of DNS.
func (p *parser) target(out *string, want string) yamldoc.Read {
	return p.Matched(out, want, func(text string) bool {
		host, port, err := net.SplitHostPort(text)
		_, portErr := portNumber(port)
		if err != nil || portErr != nil {
			return false
		}
		if addr, err := netip.ParseAddr(host); err == nil {
			return !addr.IsUnspecified() && !addr.IsMulticast()
		}
		onlyNameCharacters := strings.Trim(strings.ToLower(host), "abcdefghijklmnopqrstuvwxyz0123456789.-_") == ""
		return host != "" && len(host) <= maxHost && onlyNameCharacters
	})
}

// checkProxies reports proxy keys on a gateway without device netstack, and listeners that share an address.
// It also reads the file of proxyAuth.
func (p *parser) checkProxies(c *Config) {
	for _, key := range []string{"proxy", "proxyAuth", "forward", "expose", "proxyLAN"} {
		if p.Written(key) && c.Device != core.DeviceNetstack {
			p.Fault(key, fmt.Sprintf("does not work with device: %s", c.Device), "device: netstack")
		}
	}
	if c.Proxies.Auth.Required() && p.files != noFiles {
		p.readProxyAuth(&c.Proxies.Auth)
	}
	first := map[string]string{}
	if c.Proxies.Listen.IsValid() {
		p.Unique(first, "tcp "+c.Proxies.Listen.String(), "proxy", "")
	}
	for i, f := range c.Proxies.Forward {
		if field := fmt.Sprintf("forward[%d]", i); !p.Broken(field) {
			p.Unique(first, f.Protocol+" "+f.Listen.String(), field, "each port once")
		}
	}
}

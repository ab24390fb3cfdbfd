package conf

import (
	"cmp"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/internal/text/yamldoc"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// Bounds of values. The bounds of lists are the limits of a record, the signed message in which a gateway announces its
// endpoints and routes (docs/dev/protocol.md, section 2). The other bounds come from Linux and package overlay.
const (
	minMTU       = 1280 // RFC 8200, section 5
	maxMTU       = 65455
	maxName      = 15 // the length of an interface name: IFNAMSIZ − 1
	maxEndpoints = 8
	maxRoutes    = 64
	maxSeeds     = 64
	maxAccept    = 1024 // the length of accept, and of other long lists such as acl
)

const (
	wantEndpoint = "ADDRESS:PORT or NAME:PORT, such as 203.0.113.7:17946, [2001:db8::7]:17946 or gw.example.org:17946"
	wantAnnounce = "a list of prefixes; [] announces none, and without this line all granted ones are announced"
)

// config reads the whole file into c. It then checks the keys against each other, and reads the key files.
func (p *parser) config(c *Config, root *yaml.Node) {
	p.section("", "", p.schema(c)...).read(root, "")
	if c.Datapath == core.DatapathKernel && c.Device != core.DeviceTUN {
		p.Fault("datapath", fmt.Sprintf("kernel does not work with device: %s", c.Device), "device: tun, or datapath: auto")
	}
	if c.Metrics.OnOverlay() && c.Device == core.DeviceNone {
		p.Fault("metrics", "there is no overlay address with device: none", "a port on loopback, such as 9946")
	}
	p.checkShaping(c)
	p.checkProxies(c)
	p.checkDNS(c)
	p.checkAnnounced(c, p.attachments)
	p.checkDevices(c, p.attachments)
	p.checkWireGuard(c, p.peers, p.attachments)
	for _, a := range p.attachments {
		if p.files != noFiles {
			p.readKeys(a)
		}
		c.OpenVPN = append(c.OpenVPN, a.OpenVPN)
	}
	for _, w := range p.peers {
		if p.files != noFiles {
			p.readWireGuardKeys(w)
		}
		c.WireGuard = append(c.WireGuard, w.WireGuard)
	}
	p.checkMap(c)
	p.checkSNAT(c)
	p.checkExit(c)
	p.checkRouting(c)
}

// openvpnEntries reads the list openvpn into p.attachments, and ignores its argument. The method config fills
// Config.OpenVPN later, after it has checked the entries against the other keys.
func (p *parser) openvpnEntries(*[]OpenVPN) yamldoc.Read { return resultOf(p.openvpn)(&p.attachments) }

// wireguardEntries reads the list wireguard into p.peers, for the same reason as openvpnEntries.
func (p *parser) wireguardEntries(*[]WireGuard) yamldoc.Read { return resultOf(p.wireguard)(&p.peers) }

// relayOff reads the key relay: "off" sets out, and "auto" clears it.
func (p *parser) relayOff(out *bool) yamldoc.Read {
	names := map[bool]string{false: "auto", true: "off"}
	return yamldoc.Choice(&p.Reader, out, func(off bool) string { return names[off] }, false, true)
}

func (p *parser) logLevel(out *slog.Level) yamldoc.Read {
	name := func(l slog.Level) string { return strings.ToLower(l.String()) }
	return yamldoc.Choice(&p.Reader, out, name, slog.LevelDebug, slog.LevelInfo, slog.LevelWarn, slog.LevelError)
}

func (p *parser) certificateLifetime(out *time.Duration) yamldoc.Read {
	return p.duration(out, core.MinCertificateLifetime, core.MaxCertificateLifetime)
}

func (p *parser) offload(out *core.Offload) yamldoc.Read {
	key := func(name string, mode *core.OffloadMode) yamldoc.Key {
		return yamldoc.Optional(name, yamldoc.Word(&p.Reader, mode, core.OffloadAuto, core.OffloadOn, core.OffloadOff))
	}
	return func(n *yaml.Node, field string) {
		p.Mapping(n, field, "switches below it, such as \"udpGSO: off\"",
			key("udpGSO", &out.UDPGSO), key("udpGRO", &out.UDPGRO), key("tunGSO", &out.TUNGSO), key("tunGRO", &out.TUNGRO))
	}
}

// ParseLevel reads debug, info, warn or error.
func ParseLevel(word string) (slog.Level, error) {
	switch word {
	case "debug":
		return slog.LevelDebug, nil
	case "info":
		return slog.LevelInfo, nil
	case "warn":
		return slog.LevelWarn, nil
	case "error":
		return slog.LevelError, nil
	}
	return 0, fmt.Errorf("log level %q; want debug, info, warn or error", word)
}

func (p *parser) state(out *string) yamldoc.Read {
	return yamldoc.Parsed(&p.Reader, out, "the absolute path of a directory, such as "+DefaultState, func(dir string) (string, error) {
		if !filepath.IsAbs(dir) || strings.ContainsRune(dir, 0) {
			return "", os.ErrInvalid
		}
		return filepath.Clean(dir), nil
	})
}

// interfaceName reads a name that Linux accepts for an interface (dev_valid_name in net/core/dev.c).
// It also refuses "%", with which Linux would take the name for a pattern.
func (p *parser) interfaceName(out *string) yamldoc.Read {
	want := fmt.Sprintf("1 to %d letters, digits, \".\", \"_\" or \"-\", such as %s", maxName, core.DefaultInterface)
	return p.Matched(out, want, func(text string) bool {
		return len(text) <= maxName && hasOnlyNameCharacters(text) && text != "." && text != ".."
	})
}

// hasOnlyNameCharacters reports whether text consists of ASCII letters, digits, ".", "_" and "-".
func hasOnlyNameCharacters(text string) bool {
	return !strings.ContainsFunc(text, func(r rune) bool {
		return (r < '0' || r > '9') && (r < 'A' || r > 'Z') && (r < 'a' || r > 'z') && !strings.ContainsRune("._-", r)
	})
}

// organisation matches the name of an organisation as certificates have it, or "*" for all organisations.
var organisation = regexp.MustCompile(`^(\*|[a-z0-9][a-z0-9.-]{0,62})$`)

func (p *parser) organisations(out *[]string) yamldoc.Read {
	return func(n *yaml.Node, field string) {
		p.List(n, field, "a list of organisations", maxAccept, func(n *yaml.Node, field string) {
			var name string
			p.Matched(&name, `the name of an organisation in lower case, or "*" for all`, organisation.MatchString)(n, field)
			*out = append(*out, name)
		})
	}
}

// ownEndpoints reads the key endpoints: the underlay addresses at which other gateways reach this gateway.
func (p *parser) ownEndpoints(addrs *[]netip.AddrPort, names *[]string) yamldoc.Read {
	return p.endpoints(addrs, names, maxEndpoints)
}

// seeds reads the endpoints of other gateways that this gateway contacts first, to find the mesh.
func (p *parser) seeds(addrs *[]netip.AddrPort, names *[]string) yamldoc.Read {
	return p.endpoints(addrs, names, maxSeeds)
}

// endpoints reads a list of up to most endpoints. ADDRESS:PORT goes to addrs, and NAME:PORT goes to names.
func (p *parser) endpoints(addrs *[]netip.AddrPort, names *[]string, most int) yamldoc.Read {
	return func(n *yaml.Node, field string) {
		*addrs = []netip.AddrPort{}
		first := map[string]string{}
		p.List(n, field, "a list of "+wantEndpoint, most, func(n *yaml.Node, field string) {
			text, ok := p.Scalar(n, field, wantEndpoint)
			if !ok {
				return
			}
			addr, name, problem := parseEndpoint(text)
			switch {
			case problem != "":
				p.Fault(field, problem, wantEndpoint)
			case !p.Unique(first, cmp.Or(name, addr.String()), field, "each address once"): // Unique has reported the duplicate
			case name != "":
				*names = append(*names, name)
			default:
				*addrs = append(*addrs, addr)
			}
		})
	}
}

// parseEndpoint reads ADDRESS:PORT of one host into addr, or NAME:PORT into name, in lower case.
// If text is neither, problem says what is wrong.
func parseEndpoint(text string) (addr netip.AddrPort, name, problem string) {
	addr, err := netip.ParseAddrPort(text)
	if err != nil {
		if _, err := netip.ParseAddr(text); err == nil {
			return addr, "", yamldoc.Short(text) + " has no port"
		}
		if _, _, err := core.ParseHostPort(text); err != nil {
			return addr, "", yamldoc.Quote(text) + " " + err.Error()
		}
		return netip.AddrPort{}, strings.ToLower(text), ""
	}
	addr = netip.AddrPortFrom(addr.Addr().Unmap(), addr.Port())
	switch ip := addr.Addr(); {
	case addr.Port() == 0:
		return addr, "", text + " has port 0"
	case ip.IsUnspecified(), ip.IsMulticast(), ip == netip.AddrFrom4([4]byte{255, 255, 255, 255}):
		return addr, "", text + " is not the address of one host"
	}
	return addr, "", ""
}

// routes reads the key announce. An item is a prefix, or a mapping with a prefix and a priority.
// The result is not nil, because nil would announce everything.
func (p *parser) routes(n *yaml.Node, field string) []core.Route {
	out := []core.Route{}
	var seen []seenLAN
	p.List(n, field, wantAnnounce, maxRoutes, func(n *yaml.Node, field string) {
		var route core.Route
		prefix := func(n *yaml.Node, f string) { route.Prefix, _ = p.Prefix(n, f) }
		if n.Kind == yaml.MappingNode {
			p.Mapping(n, field, "",
				yamldoc.Required("prefix", "\"prefix:\" with "+yamldoc.WantPrefix, prefix),
				yamldoc.Optional("priority", yamldoc.Number(&p.Reader, &route.Priority, 0, 65535)),
			)
		} else {
			prefix(n, field)
		}
		if route.Prefix.IsValid() && p.checkLAN(&seen, field, route.Prefix) {
			out = append(out, route)
		}
	})
	return out
}

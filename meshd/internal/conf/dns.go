package conf

import (
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/internal/diagnostics/inputerr"
	"github.com/planetmesh/planetmesh/internal/text/yamldoc"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// DNS is the key dns. The zero value stands for a missing key.
type DNS struct {
	Auto      bool             // listen on DNSPort of this host's addresses in the LANs and in the mesh
	Listen    []netip.AddrPort // the addresses to listen on, if Auto is false
	Resolved  bool             // configure split DNS in systemd-resolved
	Hosts     []core.HostName  // the names that this gateway publishes
	HostsFile string           // the path of a hosts file with further names to publish
	Servers   []netip.AddrPort // the DNS servers that answer for the site's other names and for its domains
	Domains   []string         // the granted domains that other sites may query
	Upstream  []netip.AddrPort // the resolvers for all other names
	Explicit  bool             // the file has the key listen, so Auto is not just the default
}

// DNSPort is the port of DNS (RFC 1035, section 4.2).
const DNSPort = 53

const (
	maxDNSListen   = 16
	maxDNSServers  = 3 // a query is sent to at most three servers, as with MAXNS in resolv.conf(5)
	wantDomain     = "a domain in lower case, such as corp.example"
	wantDNSAddress = "ADDRESS or ADDRESS:PORT, such as 192.168.10.1 or 127.0.0.1:1053"
)

func (p *parser) dns(out *DNS) yamldoc.Read {
	return func(n *yaml.Node, field string) {
		out.Auto = true // the default of listen, as soon as the file has the key dns
		p.Mapping(n, field, `settings below it, such as "listen: auto"`,
			yamldoc.Optional("listen", p.dnsListen(out)),
			yamldoc.Optional("resolved", p.Bool(&out.Resolved)),
			yamldoc.Optional("hosts", p.hostNames(&out.Hosts)),
			yamldoc.Optional("hostsFile", p.Path(&out.HostsFile)),
			yamldoc.Optional("server", p.dnsAddresses(&out.Servers, wantDNSAddress+", or a list of them", maxDNSServers)),
			yamldoc.Optional("domains", p.domains(&out.Domains)),
			yamldoc.Optional("upstream", p.dnsAddresses(&out.Upstream, wantDNSAddress+", or a list of them", maxDNSServers)),
		)
	}
}

// dnsListen reads dns.listen. "auto" sets out.Auto, addresses go to out.Listen, and "off" leaves both unset.
func (p *parser) dnsListen(out *DNS) yamldoc.Read {
	const want = "auto, off, or a list of " + wantDNSAddress
	return func(n *yaml.Node, field string) {
		out.Explicit = true
		out.Auto = n.Value == "auto"
		if p.Keyword(n, "auto", "off") {
			return
		}
		p.dnsAddresses(&out.Listen, want, maxDNSListen)(n, field)
	}
}

func (p *parser) domains(out *[]string) yamldoc.Read {
	return func(n *yaml.Node, field string) {
		p.oneOrList(n, field, wantDomain, maxAccept, func(n *yaml.Node, field string) {
			var domain string
			readDomain(&p.Reader, &domain)(n, field)
			*out = append(*out, domain)
		})
	}
}

func readDomain(p *yamldoc.Reader, out *string) yamldoc.Read {
	return p.Matched(out, wantDomain, func(text string) bool { return core.CheckDomain(text) == nil })
}

// dnsAddresses reads one address, or a list of up to most distinct addresses.
func (p *parser) dnsAddresses(out *[]netip.AddrPort, want string, most int) yamldoc.Read {
	return func(n *yaml.Node, field string) {
		first := map[string]string{}
		p.oneOrList(n, field, want, most, func(n *yaml.Node, field string) {
			var at netip.AddrPort
			yamldoc.Parsed(&p.Reader, &at, want, parseDNSAddress)(n, field)
			if at.IsValid() && p.Unique(first, at.String(), field, "each address once") {
				*out = append(*out, at)
			}
		})
	}
}

// parseDNSAddress reads the address of one host, with an optional port.
func parseDNSAddress(text string) (netip.AddrPort, error) {
	if addr, err := netip.ParseAddr(text); err == nil {
		text = netip.AddrPortFrom(addr, DNSPort).String()
	}
	at, name, problem := parseEndpoint(text)
	if name != "" || problem != "" {
		return netip.AddrPort{}, os.ErrInvalid
	}
	return at, nil
}

// hostNames reads dns.hosts, which maps each name to one address or to a list. out gets an entry for each address.
func (p *parser) hostNames(out *[]core.HostName) yamldoc.Read {
	const want = "an address of this site, or a list of them"
	return func(n *yaml.Node, field string) {
		lines := map[string]int{}
		p.pairs(n, field, `lines such as "nas: 192.168.10.5"`, func(key, value *yaml.Node, field string) {
			name := strings.ToLower(key.Value)
			if line, twice := lines[name]; twice {
				p.Fault(field, fmt.Sprintf("is already in line %d", line), "each name once, with a list of its addresses")
				return
			}
			lines[name] = key.Line
			p.oneOrList(value, field, want, core.MaxNames, func(n *yaml.Node, field string) {
				h := core.HostName{Name: name}
				yamldoc.Parsed(&p.Reader, &h.Addr, want, netip.ParseAddr)(n, field)
				if !h.Addr.IsValid() {
					return
				}
				if err := h.Validate(); err != nil {
					problem, fix := inputerr.Split(err)
					p.Fault(field, problem, fix)
				}
				*out = append(*out, h)
			})
		})
		if len(*out) > core.MaxNames {
			p.Fault(field, fmt.Sprintf("%d addresses", len(*out)), fmt.Sprintf(`at most %d; "server:" has no limit`, core.MaxNames))
		}
	}
}

// checkDNS reports two conflicts. With dns.resolved, systemd-resolved sends the queries for the mesh to meshd (split DNS),
// so meshd must listen on the mesh's interface. And a server to which meshd forwards queries must not be meshd itself.
func (p *parser) checkDNS(c *Config) {
	if c.DNS.Resolved && (c.Device != core.DeviceTUN || !c.DNS.Auto) {
		p.Fault("dns.resolved", "needs a listener on the interface of the mesh", `"device: tun" and "listen: auto"`)
	}
	own := func(server netip.AddrPort) bool { return slices.Contains(c.DNS.Listen, server) }
	if slices.ContainsFunc(c.DNS.Servers, own) {
		p.Fault("dns.server", "is an address that meshd listens on", "another DNS server of this site")
	}
	if slices.ContainsFunc(c.DNS.Upstream, own) {
		p.Fault("dns.upstream", "is an address that meshd listens on", "a recursive resolver")
	}
}

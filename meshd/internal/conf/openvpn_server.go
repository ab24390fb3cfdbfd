package conf

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/internal/text/yamldoc"
	"github.com/planetmesh/planetmesh/meshd/internal/serverconf"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/openvpn"
)

// Server describes an OpenVPN server. Both the keys of an entry and a server.conf are converted to it where they are read,
// so the code that runs a server does not ask which of them it came from.
// A change of a field outside Reloadable restarts the server.
type Server struct {
	Reloadable

	Pool          openvpn.Pool // the addresses for clients
	Local         []netip.Addr // the server's own addresses in the tunnel
	CryptV2Key    string       // path, or empty
	RemoteCertTLS bool         // a client's certificate must have the key usage of a client
	DuplicateCN   bool         // several clients with one common name may be connected at once
	MaxClients    int

	// HostTunnel leaves the packets of the clients to the routes, the firewall and the NAT of the host. If it is nil, the
	// gateway routes them, and the clients reach the internet only through an exit.
	HostTunnel *core.HostTunnel
	// SharesPool says that another gateway of the site may serve the same pool.
	SharesPool bool
	// ReconnectOnJoin makes the clients reconnect for the routes of the mesh when a reload turns MeshRoutes on.
	ReconnectOnJoin bool

	// Imitated has the options of the OpenVPN process whose protocol and pushed text the server reproduces, and reads the
	// clients' settings from that process's client-config-dir. If it is nil, Settings has the clients and the pushed options.
	Imitated *serverconf.Server

	InlineCRL string // the CRLs themselves, in place of the file CRL
	StrictCRL bool   // a damaged or expired CRL refuses every client; otherwise the last valid CRL stays in effect

	StoresLeases bool                  // the state directory keeps the leases
	Leases       string                // the file from which the first stored leases come, or empty
	PoolFile     serverconf.LeaseFile  // keeps the leases outside the state directory; may be zero
	StatusFile   serverconf.StatusFile // may be zero

	Original // zero unless the entry names a server.conf
}

// Reloadable has the keys that a running server can change.
type Reloadable struct {
	Settings           openvpn.Settings // without CRLs and routes
	CRL                string           // path, or empty
	MeshRoutes         bool             // the prefixes of the mesh are pushed
	OwnRoutes          bool             // with MeshRoutes, the server's own prefixes are pushed too
	ReconnectForRoutes bool             // clients that lack such a prefix must reconnect
	MSSFix             int              // the largest UDP payload that a TCP segment may cause, in bytes; 0 means the default
	Imported           ClientDir        // the origin of Settings.Clients, if any
}

const maxPushOptions = 256

// server reads the key "server" of an entry that has its settings in YAML. It returns nil if n is not a mapping.
func (p *parser) server(n *yaml.Node, field string) *Server {
	s := &Server{Reloadable: Reloadable{MeshRoutes: true}, MaxClients: openvpn.DefaultMaxClients, SharesPool: true, StoresLeases: true}
	var topology string
	subnet := func(out *netip.Prefix) yamldoc.Read {
		return func(n *yaml.Node, field string) {
			if prefix, ok := p.Prefix(n, field); ok && p.checkLAN(new([]seenLAN), field, prefix) {
				*out = prefix
			}
		}
	}
	var dynamic [2]netip.Addr         // the first and the last address of "range"
	fields := make(map[string]string) // the field of each client, by its name
	p.Mapping(n, field, `"subnet:" below it`,
		yamldoc.Required("subnet", `"config:" with a server.conf, or "subnet:" with the addresses for clients, such as 10.8.0.0/24`,
			subnet(&s.Pool.Subnet)),
		yamldoc.Optional("subnet6", subnet(&s.Pool.Subnet6)),
		yamldoc.Optional("topology", yamldoc.Word(&p.Reader, &topology, "subnet", "net30")),
		yamldoc.Optional("range", yamldoc.Parsed(&p.Reader, &dynamic, "FIRST-LAST, such as 10.8.0.128-10.8.0.191", parseAddressRange)),
		yamldoc.Optional("leases", p.Path(&s.Leases)),
		yamldoc.Optional("crl", p.Path(&s.CRL)),
		yamldoc.Optional("cryptV2Key", p.Path(&s.CryptV2Key)),
		yamldoc.Optional("remoteCertTLS", p.Bool(&s.RemoteCertTLS)),
		yamldoc.Optional("duplicateCN", p.Bool(&s.DuplicateCN)),
		yamldoc.Optional("maxClients", yamldoc.Number(&p.Reader, &s.MaxClients, 1, openvpn.MaxClients)),
		yamldoc.Optional("clientToClient", p.Bool(&s.Settings.ClientToClient)),
		yamldoc.Optional("meshRoutes", p.Bool(&s.MeshRoutes)),
		yamldoc.Optional("reconnectForRoutes", p.Bool(&s.ReconnectForRoutes)),
		yamldoc.Optional("mssfix", yamldoc.Number(&p.Reader, &s.MSSFix, 500, 65535)),
		yamldoc.Optional("imported", p.clientDir(&s.Imported)),
		yamldoc.Optional("push", p.pushOptions(&s.Settings.Push)),
		yamldoc.Optional("clients", func(n *yaml.Node, f string) { s.Settings.Clients = p.clients(n, f, fields) }),
		yamldoc.Optional("otherClients", func(n *yaml.Node, f string) {
			p.Mapping(n, f, `"disable:" or "push:" below it`, p.clientKeys(&s.Settings.Others)...)
		}),
	)
	if n.Kind != yaml.MappingNode {
		return nil
	}
	s.Pool.Net30 = topology == "net30"
	s.Pool.First = dynamic[0]
	s.Pool.Last = dynamic[1]
	s.Local = s.Pool.Local()
	s.OwnRoutes = s.Settings.ClientToClient
	if !p.Broken(field) {
		p.checkAddresses(s, field, fields)
	}
	return s
}

// checkAddresses checks the address pool, and the fixed addresses and prefixes of each client. No address or prefix of an
// enabled client may overlap that of another enabled client. clients maps the name of each client to its field.
func (p *parser) checkAddresses(s *Server, field string, clients map[string]string) {
	if err := s.Pool.Validate(); err != nil {
		p.Fault(field, err.Error(), "such as subnet: 10.8.0.0/24, subnet6: fd08::/64 and range: 10.8.0.128-10.8.0.191")
		return
	}
	var seen []seenLAN
	for _, name := range slices.Sorted(maps.Keys(clients)) {
		c := s.Settings.Clients[name]
		if err := s.Pool.CheckClient(c); err != nil {
			p.Fault(clients[name], err.Error(), "addresses within the subnets of the server, and prefixes outside them")
		} else if !c.Disabled {
			for _, prefix := range c.Fixed() {
				p.checkLAN(&seen, clients[name], prefix)
			}
		}
	}
}

func parseAddressRange(text string) ([2]netip.Addr, error) {
	from, to, _ := strings.Cut(text, "-")
	first, badFirst := netip.ParseAddr(from)
	last, badLast := netip.ParseAddr(to)
	return [2]netip.Addr{first, last}, errors.Join(badFirst, badLast)
}

// clients reads the list server.clients into a map by name. It records the field of each client in fields.
func (p *parser) clients(n *yaml.Node, field string, fields map[string]string) map[string]openvpn.ClientConfig {
	const wantName = `the common name of the client's certificate, with "_" in place of "/"`
	isName := func(text string) bool {
		return text != "" && !strings.Contains(text, "/") && !strings.ContainsFunc(text, unicode.IsControl)
	}
	clients := make(map[string]openvpn.ClientConfig)
	p.List(n, field, `a list of clients, each with "name:"`, openvpn.MaxClients, func(n *yaml.Node, field string) {
		var name string
		var c openvpn.ClientConfig
		p.Mapping(n, field, `the keys of a client, such as "name: anna"`, append(p.clientKeys(&c),
			yamldoc.Required("name", `"name:" with `+wantName, p.Matched(&name, wantName, isName)),
			yamldoc.Optional("address", p.hostAddr(&c.Address, false)),
			yamldoc.Optional("address6", p.hostAddr(&c.Address6, true)),
			yamldoc.Optional("prefixes", resultOf(p.attachedPrefixes)(&c.Prefixes)),
		)...)
		if name != "" && p.Unique(fields, name, field, "each client once") {
			clients[name] = c
		}
	})
	return clients
}

// clientKeys returns the keys that are valid both in an item of "clients" and in "otherClients", which has the settings
// for the clients that are not listed.
func (p *parser) clientKeys(c *openvpn.ClientConfig) []yamldoc.Key {
	return []yamldoc.Key{
		yamldoc.Optional("disable", p.Bool(&c.Disabled)),
		yamldoc.Optional("push", p.pushOptions(&c.Push)),
		yamldoc.Optional("pushRemove", p.pushOptions(&c.PushRemove)),
	}
}

func (p *parser) pushOptions(out *[]string) yamldoc.Read {
	const want = `an option of OpenVPN, such as "dhcp-option DNS 10.8.0.1"`
	return func(n *yaml.Node, field string) {
		p.List(n, field, "a list, each item "+want, maxPushOptions, func(n *yaml.Node, field string) {
			option, ok := p.Scalar(n, field, want)
			if err := openvpn.CheckPush(option); ok && err != nil {
				p.Fault(field, err.Error(), want)
			}
			*out = append(*out, option)
		})
	}
}

// checkServer checks an entry in mode server, and adds Server.Prefixes to the prefixes of the entry.
// need reports a key if it is missing.
func (p *parser) checkServer(a *attachment, need func(key, want string)) {
	need("server", `"server:" with "subnet:" below it`)
	for _, key := range []string{"remote", "float", "exitNotify", "tunnel.local", "tunnel.peer", "tunnel.local6", "tunnel.peer6"} {
		if p.Written(a.at(key)) {
			p.Fault(a.at(key), "is not valid in mode server", "an entry without this key")
		}
	}
	if a.Transport == openvpn.TCPConnect {
		p.Fault(a.at("transport"), "tcp-connect is not valid in mode server", "udp or tcp-listen")
	}
	if a.Cipher == openvpn.CipherNone || a.Auth == openvpn.DigestNone || slices.Contains(a.DataCiphers, openvpn.CipherNone) {
		p.Fault(a.path, "cipher none and auth none are not valid in mode server", "a cipher and a digest")
	}
	if a.Server == nil || p.Broken(a.at("server")) {
		return
	}
	if a.Server.Pool.Subnet6.IsValid() && a.Tunnel.MTU < minMTU {
		p.Fault(a.at("tunnel.mtu"), strconv.Itoa(a.Tunnel.MTU), fmt.Sprintf("at least %d with IPv6 addresses", minMTU))
	}
	if a.Server.CRL != "" && a.TLS != nil && a.TLS.CA == "" {
		p.Fault(a.at("server.crl"), "cannot be verified", `"ca:" below "tls:"`)
	}
	p.checkOverlap(a.at("prefixes"), a.Prefixes, a.at("server.subnet"), a.Server.Pool.Subnets())
	a.Prefixes = Outermost(append(a.Prefixes, a.Server.Prefixes()...))
}

// Prefixes returns the subnets, and the addresses and prefixes of the enabled clients outside the subnets.
func (s *Server) Prefixes() []netip.Prefix {
	all := s.Pool.Subnets()
	for _, c := range s.Settings.Clients {
		if !c.Disabled {
			all = append(all, c.Fixed()...)
		}
	}
	return Outermost(all)
}

// notSharedWith returns the prefixes of a that must not overlap the prefixes of b. As a rule, these are all prefixes of a.
// But two servers, such as for UDP and for TCP, may serve the same client. So a prefix that both servers have is left out,
// unless it is the subnet of an address pool.
func (a *attachment) notSharedWith(b *attachment) []netip.Prefix {
	if a.Server == nil || b.Server == nil {
		return a.Prefixes
	}
	subnets := append(a.Server.Pool.Subnets(), b.Server.Pool.Subnets()...)
	isShared := func(p netip.Prefix) bool { return slices.Contains(b.Prefixes, p) && !slices.Contains(subnets, p) }
	return slices.DeleteFunc(slices.Clone(a.Prefixes), isShared)
}

// readServerKeys reads the tls-crypt-v2 key of a server. With allFiles, it also checks the CRLs and the leases.
func (p *parser) readServerKeys(a *attachment, all *bytes.Buffer) {
	var err error
	if text, ok := p.keyFile(a, "server.cryptV2Key", a.Server.CryptV2Key, secretFile, all); ok {
		a.Keys.CryptV2, err = openvpn.ParseCryptV2Key(text)
		if err != nil {
			p.Fault(a.at("server.cryptV2Key"), fmt.Sprintf("%s: %v", a.Server.CryptV2Key, err), "the file that openvpn --genkey tls-crypt-v2-server makes")
		}
	}
	if p.files != allFiles {
		return
	}
	// Without CAs no CRL can be verified, and the missing CAs are a fault already.
	if _, err := a.ReadCRLs(); err != nil && a.Keys.CAs != nil {
		p.Fault(a.at("server.crl"), err.Error(), "the file that easyrsa gen-crl or openssl ca -gencrl makes")
	}
	if _, err := a.Server.ReadLeases(); err != nil {
		p.Fault(a.at("server.leases"), err.Error(), "the file of ifconfig-pool-persist, or no such key")
	}
}

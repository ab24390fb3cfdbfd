package conf

import (
	"crypto/tls"
	"fmt"
	"math"
	"net/netip"
	"slices"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/internal/text/yamldoc"
	"github.com/planetmesh/planetmesh/overlay/openvpn"
)

// OpenVPN is one entry of the list openvpn. The entry is a point-to-point tunnel to a router that runs OpenVPN or, in
// mode server, an OpenVPN server for many clients. Every default is filled in. The content of key files is in Keys, and
// only Load reads them.
type OpenVPN struct {
	Name      string
	Mode      Mode
	Transport openvpn.Transport
	Listen    netip.AddrPort // an invalid address means every address; port 0 only with TCPConnect
	Remote    string         // HOST or HOST:PORT; if empty, the first authentic packet gives the router's address
	Float     bool           // accept authentic packets from other addresses than Remote
	Device    string         // name of the interface
	Tunnel    Tunnel

	Key          string // static: path of the key file
	KeyDirection openvpn.Direction
	Cipher       openvpn.Cipher   // static: the cipher; tls: the fallback for peers that do not negotiate, or empty
	DataCiphers  []openvpn.Cipher // tls: the ciphers to negotiate; nil means the default of package openvpn
	Auth         openvpn.Digest
	Compression  openvpn.Framing
	Fragment     int       // bytes; 0 means off
	TLS          *TLS      // nil in mode static
	Server       *Server   // nil unless the mode is server
	End          *Original // nil unless the entry replaces the end of a tunnel in place

	Ping         time.Duration
	PingRestart  time.Duration
	Renegotiate  time.Duration // 0 means never
	ExitNotify   bool          // the file has "exitNotify: true"
	NoExitNotify bool          // the file has "exitNotify: false"; if neither field is set, only the TLS modes notify

	Prefixes []netip.Prefix // the networks behind the router; a server that is not InPlace has Server.Prefixes here too
	Priority uint16         // the priority of the routes for Prefixes

	Keys Keys
}

// Mode is how the two ends of an attachment authenticate each other.
type Mode string

// The modes.
const (
	ModeStatic    Mode = "static"     // one shared key
	ModeTLSServer Mode = "tls-server" // the router is tls-client
	ModeTLSClient Mode = "tls-client" // the router is tls-server
	ModeServer    Mode = "server"     // many clients pull their settings
)

// Tunnel is the point-to-point link between gateway and router. At least one
// of the two pairs of addresses is valid.
type Tunnel struct {
	Local, Peer   netip.Addr // IPv4
	Local6, Peer6 netip.Addr // IPv6
	MTU           int
}

// LocalAddrs returns the gateway's addresses in the tunnel.
func (t Tunnel) LocalAddrs() []netip.Addr { return validAddrs(t.Local, t.Local6) }

// PeerAddrs returns the other end's addresses in the tunnel.
func (t Tunnel) PeerAddrs() []netip.Addr { return validAddrs(t.Peer, t.Peer6) }

func validAddrs(addrs ...netip.Addr) []netip.Addr {
	return slices.DeleteFunc(addrs, func(a netip.Addr) bool { return !a.IsValid() })
}

// TLS is the key "tls" of an entry, which all modes but static need.
type TLS struct {
	Cert, Key        string // paths
	CA               string // path; empty with fingerprints alone
	PeerFingerprints []openvpn.Fingerprint
	Subject          string       // CN=NAME alone is compared with the common name, anything else with the whole subject
	Wrap             openvpn.Wrap // the protection of the control channel: none, tls-auth or tls-crypt
	WrapKey          string       // path
	WrapDirection    openvpn.Direction
	MinVersion       uint16 // as in crypto/tls

	// Only an OpenVPN file sets these fields.
	MaxVersion       uint16
	HandshakeTimeout time.Duration
	PeerUsage        bool // the peer's certificate must have the key usage of its role, as it must with CA
	Epochs           bool // the data format aead-epoch is offered
}

// Defaults of an attachment.
const (
	defaultTunnelMTU   = 1500
	defaultPing        = 10 * time.Second
	defaultPingRestart = time.Minute
	defaultRenegotiate = time.Hour
	devicePrefix       = "ov-"
)

// Bounds of an attachment.
const (
	MaxAttachments  = 32
	minTunnelMTU    = 576   // RFC 791, section 3.1
	maxTunnelMTU    = 65000 // of package openvpn
	minFragmentSize = 200   // of package openvpn
	maxCiphers      = 16
	maxFingerprints = 16
	maxSubject      = 256
	maxHost         = 253 // RFC 1035, section 2.3.4, without the length bytes at both ends
)

// attachment is an entry of the list openvpn while the parser reads and checks it.
type attachment struct {
	OpenVPN
	path string // the field of the entry, such as openvpn[1]
}

// at returns the field of one of the entry's keys, such as openvpn[1].listen.
func (a *attachment) at(key string) string { return a.path + "." + key }

// openvpn reads the list openvpn. An entry either names an OpenVPN file (see inPlace and tunnelEnd) or has all its settings in YAML.
func (p *parser) openvpn(n *yaml.Node, field string) []*attachment {
	var list []*attachment
	p.List(n, field, "a list of attachments, each with \"name:\" and \"mode:\"", MaxAttachments, func(n *yaml.Node, field string) {
		a := &attachment{path: field}
		a.Tunnel.MTU = defaultTunnelMTU
		a.Auth = openvpn.DigestSHA1
		a.Ping = defaultPing
		a.PingRestart = defaultPingRestart
		a.Renegotiate = defaultRenegotiate
		p.Variant("{server: {config: server.conf}}") // adds that form to the JSON schema
		p.Variant("{mode: tunnel}")
		if namesTunnelFile(n) {
			p.tunnelEnd(a, n)
			list = append(list, a)
			return
		}
		if namesServerFile(n) {
			p.inPlace(a, n)
			list = append(list, a)
			return
		}
		p.attachment(a, n)
		if n.Kind == yaml.MappingNode {
			p.checkAttachment(a)
			list = append(list, a)
		}
	})
	p.checkAttachmentPairs(list)
	return list
}

// attachment reads the keys of one entry. checkAttachment later checks that the keys fit together.
func (p *parser) attachment(a *attachment, n *yaml.Node) {
	r := &p.Reader
	p.Variant("{mode: server}") // adds the form of a server, which has fewer required keys, to the JSON schema
	mode := valueOf(n, "mode")
	isServer := mode != nil && mode.Value == string(ModeServer)
	// requiredOfTunnel declares a key that a point-to-point tunnel needs, and that a server may leave out.
	requiredOfTunnel := func(name, want string, read yamldoc.Read) yamldoc.Key {
		if isServer {
			return yamldoc.Optional(name, read)
		}
		return yamldoc.Required(name, want, read)
	}
	p.Mapping(n, a.path, "the keys of an attachment, such as \"name: r30a\"",
		p.nameKey(a),
		yamldoc.Required("mode", "\"mode:\" with static, tls-server, tls-client or server", yamldoc.Word(r, &a.Mode, ModeStatic, ModeTLSServer, ModeTLSClient, ModeServer)),
		yamldoc.Optional("transport", yamldoc.Choice(r, &a.Transport, openvpn.Transport.String, openvpn.UDP, openvpn.TCPListen, openvpn.TCPConnect)),
		yamldoc.Optional("listen", p.listen(&a.Listen)),
		yamldoc.Optional("remote", p.remote(&a.Remote)),
		yamldoc.Optional("float", p.Bool(&a.Float)),
		yamldoc.Optional("device", p.interfaceName(&a.Device)),
		requiredOfTunnel("tunnel", "\"tunnel:\" with the addresses of both ends, such as local: 10.90.0.1 and peer: 10.90.0.2",
			func(n *yaml.Node, f string) {
				p.tunnel(&a.Tunnel, n, f)
				if !isServer {
					p.checkTunnel(&a.Tunnel, f)
				}
			}),
		yamldoc.Optional("key", p.Path(&a.Key)),
		yamldoc.Optional("keyDirection", p.direction(&a.KeyDirection)),
		yamldoc.Optional("cipher", p.cipher(&a.Cipher)),
		yamldoc.Optional("dataCiphers", func(n *yaml.Node, f string) { a.DataCiphers = p.ciphers(n, f) }),
		yamldoc.Optional("auth", yamldoc.Parsed(r, &a.Auth, "MD5, SHA1, SHA256, SHA384, SHA512 or none", openvpn.ParseDigest)),
		yamldoc.Optional("compression", yamldoc.Choice(r, &a.Compression, openvpn.Framing.String,
			openvpn.FramingNone, openvpn.FramingLZO, openvpn.FramingStub, openvpn.FramingStubV2, openvpn.FramingLZ4, openvpn.FramingLZ4V2)),
		yamldoc.Optional("fragment", p.fragment(&a.Fragment)),
		yamldoc.Optional("tls", func(n *yaml.Node, f string) { a.TLS = p.tls(n, f) }),
		yamldoc.Optional("ping", p.duration(&a.Ping, time.Second, time.Hour)),
		yamldoc.Optional("pingRestart", p.duration(&a.PingRestart, 2*time.Second, 24*time.Hour)),
		yamldoc.Optional("renegotiate", p.duration(&a.Renegotiate, 0, 7*24*time.Hour)),
		yamldoc.Optional("exitNotify", func(n *yaml.Node, f string) {
			p.Bool(&a.ExitNotify)(n, f)
			a.NoExitNotify = !a.ExitNotify
		}),
		requiredOfTunnel("prefixes", "\"prefixes:\" with what is behind the router, such as 192.168.30.0/24",
			func(n *yaml.Node, f string) { a.Prefixes = p.attachedPrefixes(n, f) }),
		p.priorityKey(a),
		yamldoc.Optional("server", resultOf(p.server)(&a.Server)),
	)
}

func (p *parser) nameKey(a *attachment) yamldoc.Key {
	return yamldoc.Required("name", `"name:" with 1 to 15 letters, digits, ".", "_" or "-", such as r30a`, p.interfaceName(&a.Name))
}

func (p *parser) priorityKey(a *attachment) yamldoc.Key {
	return yamldoc.Optional("priority", yamldoc.Number(&p.Reader, &a.Priority, 0, math.MaxUint16))
}

func (p *parser) tunnel(t *Tunnel, n *yaml.Node, field string) {
	p.Mapping(n, field, "\"local:\" and \"peer:\" below it",
		yamldoc.Optional("local", p.hostAddr(&t.Local, false)),
		yamldoc.Optional("peer", p.hostAddr(&t.Peer, false)),
		yamldoc.Optional("local6", p.hostAddr(&t.Local6, true)),
		yamldoc.Optional("peer6", p.hostAddr(&t.Peer6, true)),
		yamldoc.Optional("mtu", yamldoc.Number(&p.Reader, &t.MTU, minTunnelMTU, maxTunnelMTU)),
	)
}

// checkTunnel reports a point-to-point tunnel that lacks addresses, or whose MTU is too small for IPv6.
func (p *parser) checkTunnel(t *Tunnel, field string) {
	if p.Broken(field) {
		return
	}
	if !t.Local.IsValid() && !t.Peer.IsValid() && !t.Local6.IsValid() && !t.Peer6.IsValid() {
		p.Fault(field, "has no addresses", "those of both ends, such as local: 10.90.0.1 and peer: 10.90.0.2")
	}
	p.checkAddrPair(field, "local", "peer", t.Local, t.Peer)
	p.checkAddrPair(field, "local6", "peer6", t.Local6, t.Peer6)
	if t.Local6.IsValid() && t.MTU < minMTU {
		p.Fault(field+".mtu", fmt.Sprint(t.MTU), fmt.Sprintf("at least %d with IPv6 addresses", minMTU))
	}
}

// checkAddrPair checks the tunnel addresses of one address family: both ends have distinct addresses, or neither has one.
func (p *parser) checkAddrPair(field, localKey, peerKey string, local, peer netip.Addr) {
	switch {
	case local.IsValid() && !peer.IsValid():
		p.Fault(field, "has "+localKey+" without "+peerKey, "both or none")
	case peer.IsValid() && !local.IsValid():
		p.Fault(field, "has "+peerKey+" without "+localKey, "both or none")
	case local.IsValid() && local == peer:
		p.Fault(field+"."+peerKey, peer.String()+" is "+localKey+" too", "an address of its own for each end")
	}
}

// tls reads and checks the key "tls" of an entry. It returns nil if n is not a mapping.
func (p *parser) tls(n *yaml.Node, field string) *TLS {
	r := &p.Reader
	t := &TLS{MinVersion: tls.VersionTLS12}
	p.Mapping(n, field, "\"cert:\", \"key:\" and \"ca:\" or \"peerFingerprints:\" below it",
		yamldoc.Required("cert", "\"cert:\" with the path of this gateway's certificate for the router", p.Path(&t.Cert)),
		yamldoc.Required("key", "\"key:\" with the path of its private key", p.Path(&t.Key)),
		yamldoc.Optional("ca", p.Path(&t.CA)),
		yamldoc.Optional("peerFingerprints", func(n *yaml.Node, f string) { t.PeerFingerprints = p.fingerprints(n, f) }),
		yamldoc.Optional("subject", p.Matched(&t.Subject, "CN=NAME, or the whole subject, such as CN=router30,O=Example", func(text string) bool {
			return len(text) <= maxSubject && strings.Contains(text, "=")
		})),
		yamldoc.Optional("wrap", yamldoc.Choice(r, &t.Wrap, openvpn.Wrap.String, openvpn.WrapNone, openvpn.WrapAuth, openvpn.WrapCrypt)),
		yamldoc.Optional("wrapKey", p.Path(&t.WrapKey)),
		yamldoc.Optional("wrapDirection", p.direction(&t.WrapDirection)),
		yamldoc.Optional("minVersion", yamldoc.Choice(r, &t.MinVersion, tlsVersion, tls.VersionTLS12, tls.VersionTLS13)),
	)
	if n.Kind != yaml.MappingNode {
		return nil
	}
	if !p.Written(field+".ca") && !p.Written(field+".peerFingerprints") {
		p.Missing(field, "peerFingerprints", "\"ca:\" or \"peerFingerprints:\" to authenticate the router")
	}
	switch {
	case t.Wrap != openvpn.WrapNone && !p.Written(field+".wrapKey"):
		p.Missing(field, "wrapKey", fmt.Sprintf("\"wrapKey:\" with the path of the %v key", t.Wrap))
	case t.Wrap == openvpn.WrapNone && p.Written(field+".wrapKey") && !p.Written(field+".wrap"):
		p.Fault(field+".wrapKey", "is not used without wrap", "\"wrap:\" with tls-auth or tls-crypt")
	}
	// Only tls-auth has a key direction.
	if t.Wrap != openvpn.WrapAuth && t.WrapDirection != openvpn.DirectionNone {
		p.Fault(field+".wrapDirection", "is for tls-auth", "none, or wrap: tls-auth")
	}
	return t
}

func tlsVersion(v uint16) string { return strings.TrimPrefix(tls.VersionName(v), "TLS ") }

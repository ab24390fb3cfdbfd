package core

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/admission/ca"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/link"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/mtu"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/discovery"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/names"
)

// PortMapping says whether the NAT router in front of a gateway is asked to forward its port.
type PortMapping string

// The port mapping modes.
const (
	// PortMappingOff sends no request.
	PortMappingOff PortMapping = "off"
	// PortMappingAuto asks the default gateway of this host by PCP, NAT-PMP or UPnP, unless
	// this host has a public IPv4 address itself.
	PortMappingAuto PortMapping = "auto"
)

// Defaults of Config.
const (
	// DefaultPort is the UDP port of a gateway. It lies outside the usual
	// ephemeral ranges (IANA 49152–65535, Linux 32768–60999).
	DefaultPort = 17946
	// DefaultInterface is the name of the TUN device.
	DefaultInterface = "pm0"
	// DefaultMTU is the largest inner packet, in bytes: 1500 − 40 (IPv6) − 8
	// (UDP) − 32 (WireGuard), the value wg-quick uses as well.
	DefaultMTU = 1420
	// maxSeeds limits Config.SeedNames, and so the introductions that a gateway sends at its start.
	maxSeeds = 64
)

// Config is what Open needs to know. The zero value of every field but Store
// is usable. Nothing in it may be changed after Open.
type Config struct {
	// Store holds the gateway that Init or Join made. Required. The Mesh
	// locks it until Close.
	Store Store

	// Device is the kind of network device; empty means DeviceNetstack.
	Device DeviceKind

	// Datapath is the WireGuard implementation of a TUN device; empty means
	// DatapathUserspace. Ignored by other devices, which refuse DatapathKernel.
	Datapath Datapath

	// Cipher is CipherAuto or CipherChaCha20Poly1305; empty means CipherAuto. With CipherChaCha20Poly1305, the gateway
	// sends and accepts only plain WireGuard.
	Cipher Cipher

	// Offload turns segmentation and receive offloads off. It has no effect on the kernel's WireGuard.
	Offload Offload

	// CopyDSCP copies the DSCP of each packet to its outer header, where the underlay can read it.
	// Only with DatapathUserspace, and for packets that this gateway relays.
	CopyDSCP bool

	// Interface names the TUN device; empty means DefaultInterface. At most
	// 15 bytes (Linux, IFNAMSIZ). Ignored by other devices.
	Interface string

	// MTU is the size of the largest inner packet in bytes, 1280 to 65455;
	// zero means DefaultMTU.
	MTU int

	// SocketMemory limits the bytes by which all TCP buffers of DeviceNetstack together grow beyond their minimum
	// (docs/library.md). Zero means 128 MiB, or less on a small machine. Ignored by other devices.
	SocketMemory int

	// Port is the UDP port; zero means DefaultPort for a TUN device and a
	// free port for others.
	Port uint16

	// Endpoints are underlay addresses under which this gateway is reached from outside, such as the public side of a
	// forwarded port. They are announced before the endpoints that the gateway discovers. At most 8.
	Endpoints []netip.AddrPort

	// PortMapping says whether the NAT router in front of this host is asked to forward Port;
	// empty means PortMappingOff. Ignored without a TUN device, and with LocalAddrs or
	// ListenPacket.
	PortMapping PortMapping

	// Metered says that the uplink is paid by volume. This gateway and its peers then send each other little
	// while no packets flow, and notice the failure of an idle path later (docs/nat.md).
	Metered bool

	// Seeds are underlay addresses of other gateways to contact at the start,
	// besides those of the ticket and of stored records.
	Seeds []netip.AddrPort

	// EndpointNames and SeedNames are host names with a port, such as gw.example.org:17946. Their addresses are used like
	// Endpoints and Seeds. The gateway looks the names up in the background at the start, again while a gateway is
	// unreachable, and every few minutes. Peers learn the first four EndpointNames, and look them up while this gateway
	// is unreachable. EndpointNames and Endpoints together have at most 8 entries, and SeedNames at most 64.
	EndpointNames, SeedNames []string

	// LookupHost finds the addresses of a host name; nil means the resolver of
	// this host. It must return when ctx ends.
	LookupHost func(ctx context.Context, host string) ([]netip.Addr, error)

	// Routes are the prefixes to announce at first, each within the grant of the certificate. SetRoutes changes them later.
	// An empty slice announces nothing. Nil announces all granted prefixes, also when the grant changes, except those
	// that lie partly behind AttachedPrefixes (see TakesFrom).
	Routes []Route

	// AttachedPrefixes are the prefixes of all peers behind the interfaces of SetAttachments, connected or not. While
	// no Attachment lists such a prefix, the prefix is unreachable at the gateways of this site, and its packets do not
	// follow a default route. SetAttachedPrefixes changes them later.
	AttachedPrefixes []netip.Prefix

	// Accept is the import filter for routes of other sites: a route must
	// lie within one of these prefixes. Empty means all authorised routes.
	Accept []netip.Prefix

	// Imports are further entries of Accept, which can name the organisation that a route must come from.
	Imports []Import

	// PolicySigners are the issuers whose ACLs this gateway accepts. The gateway always accepts an ACL that it has signed
	// itself. An issuer stays listed through key rotations. Empty means all signers of the organisation's Document.
	PolicySigners []GatewayID

	// ACL has local rules, which precede the signed ACL of the organisation. Each is one line in the syntax of
	// docs/policy.md, without groups.
	ACL []string

	// Strict keeps other gateways, including issuers, from widening what enters or leaves this site. For example, a strict
	// gateway does not announce a new grant by itself. docs/access.md lists the defaults that Strict replaces.
	Strict bool

	// TrustEphemeral lists the sites whose ephemeral members may request here what permanent members
	// may, such as measurements and impairments. A site of another organisation is ORGANISATION/SITE.
	TrustEphemeral []string

	// Map gives LANs other prefixes in the mesh, for sites with the same subnet. Grants, Routes and the ACL use the
	// prefixes that the LANs have in the mesh. Map needs DeviceTUN.
	Map PrefixMap

	// SNAT lists the announced prefixes whose hosts see this gateway's address as the source of connections from the
	// mesh and from attached peers, so that the replies need no route. 0.0.0.0/0 and ::/0 stand for all prefixes of a
	// family. It needs DeviceTUN.
	SNAT []netip.Prefix

	// OfferExit forwards traffic from the mesh and from attached peers to the internet, if the certificate permits
	// that. It needs DeviceTUN.
	OfferExit bool

	// ExitNode is the site through which the LANs and the attached peers of this gateway, or the sockets of
	// DeviceNetstack, reach the internet. A site of another organisation is ORGANISATION/SITE. While that site is down
	// or offers no exit, the internet is unreachable. Empty means none. ExitNode does not work with OfferExit.
	ExitNode string

	// ExitFallbacks are further sites like ExitNode. The gateway uses the first site that works, and returns to an earlier
	// site as soon as that site works again.
	ExitFallbacks []string

	// ExitNetworks limits ExitNode to these sources, by their addresses in the LAN. Other networks follow the routes of the
	// host. Empty means all granted prefixes. It needs DeviceTUN.
	ExitNetworks []netip.Prefix

	// Routing exchanges routes with a routing daemon on this host.
	Routing Routing

	// Names are the host names that this gateway publishes for its site. DNS.Publish changes them later.
	Names Names

	// KeepHost leaves the sysctls of the host alone: the operator has enabled forwarding. Ignored without a TUN device.
	KeepHost bool

	// Unencrypted lists the destinations whose packets may leave through an uplink unencrypted, if the host routes them
	// there. Otherwise the gateway drops such packets for other sites, and such packets from other sites.
	Unencrypted []netip.Prefix

	// Shaping limits the rate at which this gateway sends.
	Shaping Shaping

	// Relaying limits what this gateway relays between other gateways. A reachable gateway relays for its own
	// organisation, and for others only with the role, see TicketRequest.Relay.
	Relaying Relaying
	// Paths pin or forbid direct and relayed paths to peers; none means the best path to each.
	Paths []PathRule
	// ImpairAllow are the organisations whose gateways may impair the packets that this gateway sends, or Everywhere.
	// To impair packets is to add delay or loss for WAN emulation; see TestBed.
	// By default no organisation may, not even that of this gateway. The founder's organisation has the name of the mesh.
	ImpairAllow []string
	// Acknowledged names the findings that the operator has accepted, which the status then shows as notes. Each entry
	// is the name of a check, optionally followed by a space and a part of the cause.
	Acknowledged []string
	// CertificateLifetime is the lifetime of the certificates that this gateway issues, from two minutes to 396 days;
	// zero means 396 days.
	CertificateLifetime time.Duration

	// LocalAddrs returns the underlay addresses of this host; nil means
	// those of its interfaces.
	LocalAddrs func() []netip.Addr

	// ListenPacket opens the gateway's UDP port; nil means a socket of the host. An in-process network supplies its own
	// socket here. Addresses must be *net.UDPAddr.
	ListenPacket func(ctx context.Context, port uint16) (net.PacketConn, error)

	// Takeover lets this process replace the previous process without a gap in forwarding. It holds the files that
	// Mesh.CloseForTakeover returned in that process; nil means none. Open closes the files, also if it fails.
	// Open takes over the interface if the gateway, Interface, Datapath and KeepHost are unchanged. The routes and
	// LAN routes of the previous process then replace Routes, until SetRoutes and SetLANRoutes are called.
	Takeover map[string]*os.File

	// Now reads the wall clock that validity is judged by; nil means
	// time.Now.
	Now func() time.Time

	// Logger receives the log; nil means nothing is logged.
	Logger *slog.Logger

	// Software is shown to other gateways, at most 64 printable ASCII
	// characters; empty shows nothing.
	Software string
}

// Validate returns, joined, all errors in c that can be found without the host and the store.
func (c Config) Validate() error {
	var errs []error
	invalid := func(format string, args ...any) { errs = append(errs, fmt.Errorf(format, args...)) }
	if c.Store == nil {
		invalid("store: want one, such as OpenDir(dir)")
	}
	switch c.Device {
	case "", DeviceTUN, DeviceNetstack, DeviceNone:
	default:
		invalid("device %q: want tun, netstack or none", c.Device)
	}
	switch c.Datapath {
	case "", DatapathAuto, DatapathKernel, DatapathUserspace, DatapathWireGuardGo:
	default:
		invalid("datapath %q: want auto, kernel, userspace or wireguard-go", c.Datapath)
	}
	switch c.Cipher {
	case "", CipherAuto, CipherChaCha20Poly1305:
	default:
		invalid("cipher %q: want auto or chacha20-poly1305", c.Cipher)
	}
	switch c.PortMapping {
	case "", PortMappingOff, PortMappingAuto:
	default:
		invalid("port mapping %q: want auto or off", c.PortMapping)
	}
	for _, p := range c.Unencrypted {
		if !p.IsValid() || p != p.Masked() || p.Addr().Is4In6() {
			invalid("unencrypted %v: want a prefix without host bits", p)
		}
	}
	if len(c.Interface) > 15 {
		invalid("interface %q: want at most 15 bytes", c.Interface)
	}
	if l := c.CertificateLifetime; l != 0 && (l < MinCertificateLifetime || l > MaxCertificateLifetime) {
		invalid("certificate lifetime %v: want %v to %v", l, MinCertificateLifetime, MaxCertificateLifetime)
	}
	if err := c.Relaying.check(); err != nil {
		invalid("%w", err)
	}
	if c.MTU != 0 && (c.MTU < mtu.Min || c.MTU > mtu.Max) {
		invalid("mtu %d: want %d to %d", c.MTU, mtu.Min, mtu.Max)
	}
	if c.SocketMemory < 0 {
		invalid("socket memory %d: want 0 or more bytes", c.SocketMemory)
	}
	if n := len(c.Endpoints) + len(c.EndpointNames); n > trust.MaxEndpoints {
		invalid("endpoints: %d, want at most %d", n, trust.MaxEndpoints)
	}
	if len(c.SeedNames) > maxSeeds {
		invalid("names of seeds: %d, want at most %d", len(c.SeedNames), maxSeeds)
	}
	for _, name := range slices.Concat(c.EndpointNames, c.SeedNames) {
		if _, _, err := ParseHostPort(name); err != nil {
			invalid("%q %w; want HOST:PORT", name, err)
		}
	}
	for _, e := range c.Endpoints {
		if err := checkEndpoint(e); err != nil {
			invalid("endpoint %v: %w", e, err)
		}
	}
	for _, e := range c.Seeds {
		if err := checkEndpoint(e); err != nil {
			invalid("seed %v: %w", e, err)
		}
	}
	errs = append(errs, validateRoutes(c.Routes), validateAttachedPrefixes(c.AttachedPrefixes), checkOffload(c.Offload))
	errs = append(errs, c.checkSettings(SettingsOf(c)))
	errs = append(errs, names.Validate(c.Names), c.checkMap(), c.checkExit(), c.checkRouting(), c.checkTrustEphemeral())
	return errors.Join(errs...)
}

// checkEndpoint refuses underlay addresses that cannot be an endpoint.
func checkEndpoint(e netip.AddrPort) error {
	addr := e.Addr()
	switch {
	case !e.IsValid() || e.Port() == 0:
		return errors.New("want an address and a port above zero")
	case addr.IsUnspecified(), addr.IsMulticast():
		return errors.New("want the address of one host")
	}
	return nil
}

// withDefaults returns a copy of c with every default filled in.
func (c Config) withDefaults() Config {
	if c.Device == "" {
		c.Device = DeviceNetstack
	}
	if c.Datapath == "" {
		c.Datapath = DatapathUserspace
	}
	c.Map = slices.Clone(c.Map) // the components keep it
	if c.Interface == "" {
		c.Interface = DefaultInterface
	}
	if c.MTU == 0 {
		c.MTU = DefaultMTU
	}
	if c.Port == 0 && c.Device == DeviceTUN {
		c.Port = DefaultPort
	}
	if c.Now == nil {
		c.Now = time.Now
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	return c
}

// virtualUnderlay reports whether the program supplies the socket or the addresses, so that the host's routes and
// its NAT router have nothing to do with this gateway.
func (c Config) virtualUnderlay() bool { return c.ListenPacket != nil || c.LocalAddrs != nil }

// Bounds of Config.CertificateLifetime.
const (
	MinCertificateLifetime = 2 * time.Minute
	MaxCertificateLifetime = ca.CertificateLifetime
)

// Relaying limits what a gateway relays between gateways that have no direct path. The packets
// stay encrypted; the relay sees only their size.
type Relaying struct {
	// Off disables relaying.
	Off bool
	// Rate is the limit for each sending gateway in bytes a second; zero means
	// DefaultRelayRate.
	Rate int64
	// Pairs is how many peers each gateway may send to; zero means DefaultRelayPairs.
	Pairs int
	// TLS is the TCP port that accepts gateways whose UDP is blocked; zero means none.
	// A joining gateway tries only 443; members learn the port from the record.
	TLS uint16
}

const (
	// DefaultRelayRate is a gigabit a second.
	DefaultRelayRate = 125_000_000
	// DefaultRelayPairs exceeds the number of gateways behind NATs in most meshes.
	DefaultRelayPairs = 256
)

func (r Relaying) check() error {
	if r.Rate < 0 || r.Pairs < 0 {
		return errors.New("relaying: rate and pairs: want 0 or more")
	}
	return nil
}

// limits returns the relay limits with the defaults filled in, or nil if relaying is off.
func (r Relaying) limits() *link.RelayLimits {
	if r.Off {
		return nil
	}
	return &link.RelayLimits{Rate: float64(cmp.Or(r.Rate, DefaultRelayRate)), Pairs: cmp.Or(r.Pairs, DefaultRelayPairs)}
}

// ParseHostPort splits a host name and its port, as in EndpointNames and SeedNames.
// The error text is written to follow the input: "has no port".
func ParseHostPort(text string) (host string, port uint16, err error) {
	return discovery.ParseHostPort(text)
}

package fw

import (
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
	"github.com/planetmesh/planetmesh/overlay/internal/support/fdset"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// TableName returns the name of our table, of family inet, for an overlay
// interface.
func TableName(link string) string { return "planetmesh-" + link }

// ErrForeignTable says that a table with our name exists that we did not make.
// It is left alone.
var ErrForeignTable = errors.New("table of that name was created by another program")

// ErrClosed is returned by Apply after Close.
var ErrClosed = errors.New("firewall closed")

// Config configures a Firewall.
type Config struct {
	// Link is the name of the overlay interface. It need not exist. Required.
	Link string
	// Keep leaves the whole table of an earlier run in force until Apply replaces it.
	// Without Keep, only the rules of Egress stay in force, which keep unencrypted packets of the mesh off the uplinks.
	Keep bool
	// Port is the UDP port from which this run sends encrypted packets. The earlier run may have used another port.
	// So without Keep, Open adds an exception for Port to the remaining rules of Egress.
	Port uint16
	// Files gets a copy of the socket that owns the ACL's table, under the name fdset.Firewall, once that table is complete.
	// The table of the previous process stays in force until then. Files may be nil.
	Files *fdset.Set
	// LogDrops lets the kernel report dropped sources to WatchDrops.
	LogDrops bool
	// Logger receives the log messages; nil discards them.
	Logger *slog.Logger
}

// Desired is the whole state of our table.
type Desired struct {
	// MTU of the overlay interface in bytes, for the clamp that does not
	// depend on a route; 0 for none. At least 576.
	MTU int
	// Restrict says that packets out of the overlay are forwarded only to Prefixes, and that packets into the overlay are
	// forwarded only from allowed sources. Restrict does not apply to packets for and from this host itself.
	Restrict bool
	// Prefixes are the destinations that Restrict allows, normally the prefixes that this site announces.
	Prefixes []netip.Prefix
	// Granted are the prefixes that may become Prefixes.
	Granted []netip.Prefix
	// Unmapped are the mesh prefixes of the mapped LANs that are granted but not announced at present, and so are missing
	// from Map. Conntrack still translates older connections to these addresses.
	Unmapped []netip.Prefix
	// Address is the IPv6 address of the overlay interface. Packets for this address may pass after DNAT, as for a
	// published port of a container.
	Address netip.Addr
	// Source is the IPv4 address that other sites and attached peers see where a foreign rule masquerades one of
	// Networks. Other sites must accept Source from this gateway. If Source is not valid, the kernel chooses an address.
	Source netip.Addr
	// Own are addresses of this host that are translated to Source too.
	Own []netip.Prefix
	// PeerSources translate the tunnel addresses of attached routers.
	PeerSources []PeerSource
	// ErrorSource replaces the source of this host's ICMP errors into the overlay, if it is an IPv4 address.
	ErrorSource netip.Addr
	// Remote are the prefixes that are routed into the overlay.
	Remote []netip.Prefix
	// Networks are the directly connected networks. With Restrict, the networks of containers among them may enter the
	// overlay although they are not in Prefixes.
	Networks []Network
	// Addresses are the addresses of this host as host prefixes, in the order of the kernel. Only an exit needs them.
	Addresses []Subnet
	// RemoteAddress is an address in the overlay. Foreign rules are evaluated with this destination.
	RemoteAddress netip.Addr
	// Attached are interfaces with routers behind them.
	Attached []Attached
	// AttachedElsewhere are the prefixes of peers at the other gateways of the site. Attached may send to them.
	AttachedElsewhere []netip.Prefix
	// ViaLAN are the prefixes of AttachedElsewhere that this host routes through another gateway of the site.
	ViaLAN []netip.Prefix
	// Masquerade are the parts of Prefixes whose hosts see this host as the source of connections out of the overlay
	// and from Attached.
	Masquerade []netip.Prefix
	// Gateways are the LAN addresses of the other gateways of the site, which see real sources.
	Gateways []netip.Prefix
	// Exit is set if this host forwards connections to the internet.
	Exit Exit
	// ExitClient is set if this host sends to the internet through an exit node.
	ExitClient ExitClient
	// KillSwitch has a table of its own, which Close leaves in force.
	KillSwitch KillSwitch
	// Egress keeps the packets of the mesh off the uplinks.
	Egress Egress
	// Ports lets the kernel's WireGuard, which has a socket of its own, share the UDP port of the gateway.
	Ports Ports
	// Unjoined are the senders that are exempt from Ports: this process receives their WireGuard packets, not the kernel.
	Unjoined []netip.AddrPort
	// Map translates between the LANs and the mesh. Prefixes has the LAN side of the mapping.
	Map meshtypes.PrefixMap
	// Policy is the ACL for connections out of the overlay, also to this host, and for connections from and to Attached.
	Policy policy.Filter
	// OtherSites are the addresses of Remote that are not of this site or host. Only a Policy with Attached needs them.
	OtherSites []netip.Prefix
	// MeshOnly4 and MeshOnly6 are the interfaces on which only this gateway has enabled forwarding for IPv4 or IPv6.
	// Our table lets their packets reach only the mesh and its prefixes, so that the gateway opens no other path.
	// Both fields need Restrict and at least one entry in Attached.
	MeshOnly4, MeshOnly6 []string
	// CountTransit adds the counters of Firewall.Transit.
	CountTransit bool
	// CountUntracked adds the counter of Firewall.Untracked.
	CountUntracked bool
	// CountSources adds the counters of Firewall.Sources.
	CountSources bool
	// Expiries end the access of peers to and from the overlay.
	Expiries []Expiry

	// The Firewall fills in the remaining fields before it builds the rules.
	outbound     outbound         // derived from the fields above and from foreign rules
	reflected    []portForward    // the port forwards that NAT reflection repeats for the tunnels
	hasFlowtable bool             // another program has a flowtable
	dns          []netip.AddrPort // the listeners of RedirectDNS
	missing      features         // the features that the table must not use
	aclVersion   uint64           // changes with each Apply for which sameACL is false
	compiled     *compiledLists   // may be nil
	generation   generation       // of the rules of Policy
	logGroup     uint16           // the NFLOG group for dropped sources; 0 for none
}

// generation identifies one version of the ACL's rules, and the conntrack labels in which these rules cache their
// verdicts (acl_cache_linux.go). With the zero value, nothing is cached and the rules evaluate every packet.
type generation struct {
	slot  int    // selects the conntrack labels; from 1 to generationSlots
	rules string // the result of rulesDigest
}

// Exit lets connections out of the overlay and from attached interfaces go to the internet, masqueraded. The zero value
// allows no such connection.
type Exit struct {
	Uplinks  []string       // the interfaces through which the connections leave
	Internet []netip.Prefix // the allowed destinations
	// RepliesOnly are the uplinks whose packets the host forwards only because of the exit. Our table lets only replies
	// pass from there. Of each Prefix, only the address family counts.
	RepliesOnly []Subnet
}

// ExitClient describes a host that sends to the internet through an exit node. Connections that came in from outside of
// the mesh must not use the exit node, so our table gives hostnet.ReplyMark to their packets.
type ExitClient struct {
	Enabled bool
	Uplinks []string       // the uplinks, except those that are a LAN too
	Senders []netip.Prefix // the sources whose connections to the internet use the exit node
	Local   []netip.Prefix // the destinations that are not the internet
	// Attached are the prefixes of attached peers. They have no route while their peer is away, so Firewall.ExitTransit
	// does not expect their replies to pass.
	Attached []netip.Prefix
}

// KillSwitch keeps forwarded packets that should use an exit node from reaching the internet directly. It rejects such
// a packet if the packet is about to leave through another interface than the overlay.
// It does not depend on routes or routing rules. The zero value rejects nothing.
type KillSwitch struct {
	// Senders are the sources whose connections to the internet use the exit node.
	Senders []hostnet.Sender `json:"senders"`
	// Except are the parts of the internet (site.Global) that follow the routes of the host, and do not use the exit node.
	Except []netip.Prefix `json:"except"`
	// Mesh are the prefixes of other sites. Packets of Senders for these prefixes must not leave through Uplinks.
	Mesh    []netip.Prefix `json:"mesh"`
	Uplinks []string       `json:"uplinks"`
}

// portForward is a range of ports of a public address that DNAT rules of another program forward.
type portForward struct {
	Protocol  policy.Protocol
	Public    netip.Addr
	Low, High uint16
	To        netip.AddrPort // the destination after DNAT; port 0 means that DNAT keeps the port
}

// features is a set of nftables features that a kernel may lack.
type features uint8

const (
	featureNAT       features = 1 << iota // NAT chains in tables of family inet
	featureLog                            // the statements log and limit
	featureReject                         // the statement reject
	featureLabels                         // conntrack labels and zones
	featureConntrack                      // conntrack itself, which is optional only while the ACL denies nothing
	allFeatures      = 1<<iota - 1
)

// has reports whether f contains all features of other.
func (f features) has(other features) bool { return f&other == other }

// selector describes the packets that a foreign rule sends into the overlay on purpose. Our table admits these packets
// even if their source is not announced. A prefix of length 0 stands for all addresses.
type selector struct {
	link         string // the incoming interface; "" for all
	from, to     netip.Prefix
	namesOverlay bool // the foreign rule names the overlay interface, and not only a destination
}

// String is a part of outbound.String.
func (s selector) String() string {
	return fmt.Sprintf("{%s %v %v %t}", s.link, s.from, s.to, s.namesOverlay)
}

// Network is an interface of this host with its subnets.
type Network struct {
	Link    string
	Index   int
	Subnets []netip.Prefix
	Uplink  bool // the interface has a default route
	Virtual hostnet.Virtual
}

// Subnet is one subnet of a Network.
type Subnet struct {
	Link   string       `json:"link"`
	Prefix netip.Prefix `json:"prefix"`
}

// outbound classifies the unannounced sources of packets for the overlay. foreignRules.outbound derives the classes
// from the rules of other programs, and outboundChain turns them into our rules.
type outbound struct {
	selected    []selector     // admitted, because a foreign rule names the overlay interface or a remote destination
	containers  []string       // admitted: the interfaces of containers and virtual machines
	blocked     []Subnet       // rejected: a foreign rule translates these subnets, but they are neither selected nor containers
	masqueraded []netip.Prefix // the sources that a foreign rule masquerades, and that our table translates to Desired.Source
}

// String is the input of the digest. Package fmt calls no method of an unexported field, and would print the pointer
// inside each prefix, which differs from process to process.
func (o outbound) String() string {
	return fmt.Sprintf("{%v %v %v %v}", o.selected, o.containers, o.blocked, o.masqueraded)
}

// Expiry says that packets from and to prefixes in the overlay are dropped after a time of the host's clock.
type Expiry struct {
	At       time.Time
	Prefixes []netip.Prefix
}

// Attached is an interface with a router behind it that may use the overlay.
type Attached struct {
	// Link is the name of the interface. It need not exist.
	Link string
	// MTU in bytes, for the clamp; at least 576. A host tunnel has no clamp.
	MTU int
	// Host is set for a host tunnel.
	Host HostTunnel
}

// HostTunnel describes an attached interface whose packets follow the firewall and the NAT of the host. Only the ACL, and
// the rules for the overlay interface, apply to them.
type HostTunnel struct {
	Enabled bool
	// Isolated says that no prefix behind the interface belongs to the mesh.
	Isolated bool
	// Forwards4 and Forwards6 say that the host forwards the packets of the interface without this gateway.
	Forwards4, Forwards6 bool
}

// Ports are two UDP ports. WireGuard packets for Outer are delivered to Inner, and packets from Inner get the
// source port Outer. The zero value rewrites no port.
type Ports struct{ Outer, Inner uint16 }

func (d Desired) validate() error {
	var errs []error
	if d.MTU != 0 && (d.MTU < minMTU || d.MTU > maxMTU) {
		errs = append(errs, fmt.Errorf("mtu %d: want 0 or %d to %d", d.MTU, minMTU, maxMTU))
	}
	for _, a := range d.Attached {
		if a.MTU < minMTU || a.MTU > maxMTU {
			errs = append(errs, fmt.Errorf("mtu %d of %s: want %d to %d", a.MTU, a.Link, minMTU, maxMTU))
		}
		errs = append(errs, checkLink(a.Link))
	}
	for _, p := range d.Prefixes {
		if !p.IsValid() || p.Addr().Is4In6() || p != p.Masked() {
			errs = append(errs, fmt.Errorf("prefix %v: not a prefix", p))
		}
	}
	if d.Source.IsValid() && !d.Source.Is4() {
		errs = append(errs, fmt.Errorf("source %v: not an ipv4 address", d.Source))
	}
	return errors.Join(errs...)
}

// minMTU is the packet size that every IPv4 host must accept (RFC 791, section 3.1), and maxMTU is the size of the
// largest IP packet.
const (
	minMTU = 576
	maxMTU = 65535
)

// Headers without options before a TCP segment: IPv4 20 (RFC 791), IPv6 40
// (RFC 8200), TCP 20 bytes (RFC 9293).
const (
	headers4 = 20 + 20
	headers6 = 40 + 20
)

// rejectChain counts and rejects the packets whose source may not enter the overlay.
const rejectChain = "reject-source"

// checkLink refuses an invalid interface name before the name gets into rules and commands.
func checkLink(link string) error {
	isUnsafe := func(r rune) bool { return r <= ' ' || r > '~' || strings.ContainsRune("/:\"'\\*$`;&|<>(){}", r) }
	badLength := link == "" || len(link) > 15 // IFNAMSIZ, without the final zero byte
	if badLength || link == "." || link == ".." || strings.ContainsFunc(link, isUnsafe) {
		return fmt.Errorf("link %q: not an interface name that can stand in a rule", link)
	}
	return nil
}

package router

import (
	"context"
	"errors"
	"fmt"
	"net/netip"

	"github.com/planetmesh/planetmesh/overlay/internal/host/fw"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/support/fdset"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
	"github.com/planetmesh/planetmesh/overlay/internal/support/telemetry"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// ErrUnsupported is overlay.ErrUnsupported.
var ErrUnsupported = fmt.Errorf("not supported here: %w", errors.ErrUnsupported)

var errNoRedirection = fmt.Errorf("redirection needs device tun: %w", ErrUnsupported)

// Host is the network configuration of the machine. With a TUN device, Host configures the kernel (kernel.go). With any other
// device, the mesh changes nothing on the machine (unmanaged.go).
type Host interface {
	// Managed reports whether the mesh installs routes on this host.
	Managed() bool
	// Refresh reads the interfaces and routes again. granted are the prefixes of all gateways (hostnet.Host.SetScope).
	Refresh(granted []netip.Prefix) error
	// Facts returns the interfaces and routes as they were last read. They are empty unless Managed.
	Facts() hostnet.Facts
	// Candidates returns the local addresses that peers may try as endpoints.
	Candidates() []netip.Addr
	// OnLink reports whether addr is in a directly connected network.
	OnLink(addr netip.Addr) bool
	// Collision reports whether a route of the host prevents an overlay route for p, and which.
	Collision(p netip.Prefix) (reason string, collides bool)
	// Keeps reports whether packets for addr stay out of the overlay even if p is routed into it.
	Keeps(addr netip.Addr, p netip.Prefix) bool
	// Bypasses reports whether packets for addr stay out of the overlay whatever is routed into it: addr is directly
	// connected, has a bypass route, or has a host route that the mesh did not install.
	Bypasses(addr netip.Addr) bool
	// Admits reports whether an unannounced address behind this host may enter the mesh, as that of a container may.
	Admits(netip.Addr) bool
	// CheckLAN reports which LAN routes cannot be installed now.
	CheckLAN(routes []hostnet.LANRoute) error
	// CheckAttachments reports every error in a list of attached interfaces.
	CheckAttachments(list []site.Attachment) error
	// LANAddresses returns this host's address in each announced network in which it has an address. The addresses are not mapped.
	LANAddresses(announced []netip.Prefix) []netip.Addr

	// WithOwnAddresses adds to the announced routes the host routes that a standby gateway needs (standby.go).
	WithOwnAddresses(announced []meshtypes.Route) []meshtypes.Route
	// WithdrawOwnAddresses drops those host routes until the next Apply.
	WithdrawOwnAddresses()

	// SetKernelPort sets the listen port of the kernel's WireGuard device, which is opened after the host.
	SetKernelPort(port uint16)
	// Prepare installs the nftables rules and the unreachable routes of a state, before the device gets its new prefixes.
	// It returns why the rules are not in the kernel.
	Prepare(want State) error
	// Unenforced says why this host does not enforce an ACL, or returns nil.
	Unenforced() error
	// CountHits reads the counters of the ACL's rules, and reports the new hits to the Observer of the ACL.
	CountHits() error
	// BlockedExit returns the families in which a firewall of this host keeps all connections of the mesh from the internet.
	BlockedExit() site.Exit
	// ForwardsPort reports whether the host forwards the port of a connection out of the mesh for the whole internet.
	ForwardsPort(policy.Flow) (bool, error)
	// NATUsage returns the last reading of the conntrack table. The caller must not change it.
	NATUsage() NATUsage
	// RoutedToStandby returns the announced prefixes whose hosts send to a standby, according to that standby.
	RoutedToStandby() []netip.Prefix
	// RedirectDNS delivers the queries for port 53 that no socket takes to the listener with the same address.
	RedirectDNS(listeners []netip.AddrPort) error
	// Apply configures the host. Calls of Apply and Prepare must not overlap.
	Apply(ctx context.Context, want State) error

	// SetBypass installs the bypass routes, which keep the gateway's own packets to endpoints and prefixes out of the overlay.
	// If changed, Facts has the new routes.
	SetBypass(ctx context.Context, facts hostnet.Facts, endpoints []netip.Addr, prefixes []netip.Prefix) (changed bool, err error)
	// SetUplinks overrides the next hop of the gateway's own packets to some addresses, from the next SetBypass on.
	SetUplinks(map[netip.Addr]hostnet.BypassRoute)

	// Check reads the interfaces and routes again, and reports what keeps packets from passing on this host
	// (checks.go). Run does the same checks after each Apply that had work to do, and each change of the firewall.
	Check()
	// AnswerForwarding answers another gateway of the site, for IPv4 and IPv6. It returns nil if the traffic is not watched.
	AnswerForwarding(context.Context, peerapi.ForwardingQuery) *[2]Forwarding
	// Run reports changes of addresses and routes and repairs the nftables table, until ctx ends.
	Run(ctx context.Context) error
	// Close restores the host. With keepProtection, the unreachable routes, the rule for uplinks and the kill switch stay,
	// so that nothing leaks until the next run or Cleanup.
	Close(keepProtection bool) error
	// Detach is Close for a takeover: it restores only the attached interfaces, which end with this process.
	Detach() error
}

// State is the configuration that the mesh wants on the host.
type State struct {
	Site      *site.Model
	Overlay   netip.Addr
	MTU       int
	Routes    []netip.Prefix       // routed into the overlay
	Silent    []netip.Prefix       // the Routes whose gateway does not answer
	Exported  []netip.Prefix       // the routed and attached prefixes that a routing daemon is to redistribute
	Announced []netip.Prefix       // behind this gateway
	ViaExit   []netip.Prefix       // what the device sends to the exit node now
	Address   netip.Prefix         // this member's address from a pool, or zero; the interface gets it while it is announced
	RouteMTU  map[netip.Prefix]int // the MTU of each route whose path has a lower MTU than the interface
	LAN       []hostnet.LANRoute   // the routes through hosts of the LANs, such as those to the pods of other nodes
	Filter    policy.Filter        // the ACL
	// Expiries returns when the certificates of this gateway and its peers expire. Apply calls it only for the
	// kernel's WireGuard, which keeps its peers when this process is killed.
	Expiries func() []fw.Expiry
	// Held returns the prefixes that are unreachable unless the overlay has a route. Apply calls it after it has
	// read the host again.
	Held func() []netip.Prefix
}

// Port is the part of link.Port that routes and nftables rules depend on.
type Port interface {
	LocalPort() uint16
	FragmentedPeers() []netip.AddrPort // endpoints whose packets pass through this process on their way to the kernel's WireGuard
}

// Listener receives the changes of a Host, and answers its questions about the site. overlay/core/wiring.go implements it.
// The Host holds no lock during these calls, except during Rank.
type Listener interface {
	// HostChanged reports a change of the host's addresses or routes, or of Host.BlockedExit.
	HostChanged()
	// AnnouncementChanged reports that LANs.Priority, Host.WithOwnAddresses or Host.Unenforced has another result.
	AnnouncementChanged()
	// Rank reports whether another gateway of the site announces a prefix with addr, and whether this gateway is preferred.
	Rank(addr netip.Addr) (shared, first bool)
	// IsStandby reports whether other sites send an announced prefix to another gateway of the site.
	IsStandby(netip.Prefix) bool
	// OthersForwarding returns Host.AnswerForwarding of each other live gateway of the site, or nil for a missing answer.
	OthersForwarding(context.Context, peerapi.ForwardingQuery) []*[2]Forwarding
}

// Config is the configuration of a Host.
type Config struct {
	Report   *telemetry.Reporter
	Activity *loop.Activity // may be nil
	Port     Port
	LANs     *LANs
	Listener Listener

	TUN         bool                // the device is a network interface of the host
	Interface   string              // its name
	Dir         string              // the state directory, for the journals; empty if the store is not a directory
	KeepHost    bool                // leave sysctls alone
	Unencrypted []netip.Prefix      // the destinations whose packets may leave through an uplink unencrypted
	Map         meshtypes.PrefixMap // translated where its mesh side is announced
	Distance    uint8               // hostnet.Config.Distance
	Adopt       bool                // Datapath.Adopted: the configuration of the last run stays until Apply replaces it
	Files       *fdset.Set          // keeps the ACL's table across a takeover; may be nil
	Virtual     bool                // the program supplies the socket, so the host's addresses do not apply
	LocalAddrs  func() []netip.Addr // replaces the host's addresses; may be nil
}

// Open returns the Host for the device of cfg.
func Open(cfg Config) (Host, error) {
	if cfg.TUN {
		return openKernel(cfg)
	}
	return OpenUnmanaged(cfg), nil
}

// OpenUnmanaged returns the Host of a gateway without a TUN device.
func OpenUnmanaged(cfg Config) Host {
	h := &unmanaged{link: cfg.Interface, addrs: cfg.LocalAddrs}
	if h.addrs == nil && !cfg.Virtual {
		h.addrs = interfaceAddrs
	}
	return h
}

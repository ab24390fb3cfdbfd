package path

import (
	"log/slog"
	"net/netip"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
	"github.com/planetmesh/planetmesh/overlay/internal/support/budget"
)

// Sender sends a probe of size bytes to a peer over a path. SendProbe must not block, and must not call the Prober.
type Sender interface {
	SendProbe(peer trust.GatewayID, to via.Path, challenge [16]byte, size int) error
}

// Config holds the settings and dependencies of a Prober.
type Config struct {
	// Send is required.
	Send Sender

	// SendFramed sends a probe that looks like a WireGuard handshake initiation, or like a transport message if
	// handshake is false. The rules of Sender apply. If SendFramed is nil, paths are not tested with framed probes.
	SendFramed func(peer trust.GatewayID, to via.Path, challenge [16]byte, handshake bool) error

	// SecondPort returns the path to an address of a peer from another UDP port, or the zero Path if no such port
	// is available. SecondPort must not call the Prober, and may be nil.
	SecondPort func(peer trust.GatewayID, to netip.AddrPort) via.Path

	// Keepalive sends a NAT keepalive to a validated address. The rules of Sender apply. If Keepalive is nil, no
	// keepalives are sent.
	Keepalive func(via.Path)

	// AwaitUse asks the caller to call Used for the next packet to a peer, as the caller does after each probe.
	// AwaitUse must not call the Prober, and may be nil.
	AwaitUse func(trust.GatewayID)

	// Measured gets the smoothed RTT of a path after each reply. It must not call the Prober, and may be nil.
	Measured func(via.Path, time.Duration)

	// Self is the ID of this gateway. OnSuspicion probes the peers whose IDs follow Self.
	Self trust.GatewayID

	// Metered says that this gateway's uplink is paid by volume; see metered.go.
	Metered bool

	// Leaf says that this member is a leaf; see Traits.Leaf.
	Leaf bool

	// Untranslated reports whether a reflexive address is an address of this host, for which the caller calls Moved
	// when the address changes. A nil function means false. Untranslated must not call the Prober.
	Untranslated func(netip.AddrPort) bool

	// Seed should differ between gateways, so that they do not all probe a peer at the same time.
	Seed uint64

	// Allowed reports whether an unvalidated address may be probed. A nil function allows every address. Allowed
	// should refuse overlay addresses, addresses in granted prefixes, and the broadcast addresses of local
	// networks; for private addresses, see PrivateLimit. The Prober always refuses the unspecified address,
	// multicast, 255.255.255.255, port 0, link-local IPv6, and loopback addresses that are not configured. Allowed
	// must not call the Prober.
	Allowed func(Candidate) bool

	// Loopback allows loopback addresses from every source, for tests on one machine.
	Loopback bool

	// OnChange is called when the path of a peer appears, moves, dies, recovers, becomes steady, or gets another
	// MTU, leg or defect. ok is false when the peer no longer has a path. A dead path keeps its address, and has
	// Alive set to false.
	//
	// Run calls OnChange, OnBoot and OnObserved without a lock, one at a time, and in the order of the events. Each
	// callback may be nil.
	OnChange func(peer trust.GatewayID, p Path, ok bool)
	// OnBoot is called with the first and every new boot ID of a peer.
	OnBoot func(peer trust.GatewayID, boot trust.BootID)
	// OnObserved is called with this gateway's reflexive address as a peer sees it, whenever that address is new on
	// the probed path.
	OnObserved func(peer trust.GatewayID, mine netip.AddrPort)

	// MTUSizes are the UDP payload sizes for path MTU discovery, in ascending order. An empty list disables the
	// discovery. If the operating system fragments long packets, sizes above the path MTU can appear to pass.
	MTUSizes []int
	// MTURelayed is the largest size to probe on relayed paths. Zero disables the discovery on relayed paths.
	MTURelayed int
	// Long returns the number of long packets that were sent to a peer. The path MTU is probed only while that
	// number changes, and never if Long is nil. Long must not call the Prober.
	Long func(trust.GatewayID) uint32

	// Budget bounds probes to addresses that are not validated.
	Budget Budget

	// Control is the budget of all control traffic of the gateway; see overload.go. It may be nil.
	Control *budget.Budget

	// Logger may be nil, which discards the log.
	Logger *slog.Logger
}

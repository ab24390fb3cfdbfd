package wgdev

import (
	"cmp"
	"context"
	"crypto/ecdh"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"regexp"
	"sync/atomic"
	"time"

	"golang.zx2c4.com/wireguard/conn"
	"golang.zx2c4.com/wireguard/tun"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/egress"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/netstack"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/offload"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/wgfast"
	"github.com/planetmesh/planetmesh/overlay/internal/model/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/support/budget"
	"github.com/planetmesh/planetmesh/overlay/internal/support/fdset"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// Device is an open WireGuard device. All methods are safe for concurrent use;
// see the package comment for who must not call them.
type Device interface {
	// Apply makes changes in order, all or none. It is idempotent. It returns ErrClosed, the error of
	// ctx (checked before the first change), or the error of an invalid change.
	Apply(ctx context.Context, changes engine.Changes) error
	// Peers returns what is configured, ascending by ID.
	Peers() []Peer
	// Stats returns the counters of each peer. Empty when closed, and for None.
	Stats() map[trust.ExchangeKey]PeerStats
	// Restart is for a peer that has lost its session, as in a restart. It discards this side's session and starts a
	// handshake, without waiting for it. It returns ErrClosed, or ErrNoPeer for a key that is not configured.
	Restart(key trust.ExchangeKey) error
	// Initiate starts a handshake unless there is a session, without waiting for it. Errors as with
	// Restart.
	Initiate(key trust.ExchangeKey) error
	// Netstack returns the network stack of a DeviceNetstack, nil for others.
	Netstack() *netstack.Stack
	// Name is the name of the network interface, empty if there is none.
	Name() string
	// MTU is the largest inner packet in bytes that the device was opened with.
	MTU() int
	// Done is closed when the device has ended: after Close, or because its
	// interface went away.
	Done() <-chan struct{}
	// Err says why the device ended by itself; nil if it did not.
	Err() error
	// Close ends everything and waits for it. It may be called again.
	Close() error
}

// Peer is a configured peer.
type Peer struct {
	ID      trust.GatewayID
	Key     trust.ExchangeKey
	Allowed []netip.Prefix // ascending
}

// PeerStats is what a device counted for a peer since it was added.
type PeerStats struct {
	Rx, Tx        uint64    // bytes of WireGuard packets
	LastHandshake time.Time // zero if there was none
}

// plus adds the counters from before the peer was recreated.
func (s PeerStats) plus(before PeerStats) PeerStats {
	s.Rx += before.Rx
	s.Tx += before.Tx
	if s.LastHandshake.IsZero() {
		s.LastHandshake = before.LastHandshake
	}
	return s
}

// Errors that callers branch on.
var (
	// ErrClosed is returned by a device that has ended. It also matches
	// net.ErrClosed.
	ErrClosed = fmt.Errorf("wireguard device: %w", net.ErrClosed)
	// ErrNoPeer is returned for a key that no peer has. It also matches
	// os.ErrNotExist.
	ErrNoPeer = fmt.Errorf("no such peer: %w", os.ErrNotExist)
)

// DefaultMTU is the MTU if none is configured: 1500 − 40 (IPv6) − 8 (UDP) − 32
// (WireGuard), the value of wg-quick.
const DefaultMTU = 1420

const (
	// minMTU is what IPv6 demands of every link (RFC 8200, section 5).
	minMTU = 1280
	// maxMTU leaves room for the headers of WireGuard, UDP and IPv6 in the
	// largest datagram.
	maxMTU = 65535 - 80
)

// Given is the kind of a device whose packets pass through the tun.Device in Config.Device.
const Given meshtypes.DeviceKind = "given"

// Config is what Open needs.
type Config struct {
	// Kind of the device. Required.
	Kind meshtypes.DeviceKind
	// Name of the network interface: 1 to 15 of the characters that wg-quick allows. Required for TUN. For the other
	// kinds, it only names the control socket.
	Name string
	// MTU in bytes, 1280 to 65455; 0 means DefaultMTU. For Given, 0 means that
	// of the device.
	MTU int
	// Addresses of the in-process network stack; see netstack.Stack.SetAddresses.
	Addresses []netip.Addr
	// SocketMemory limits the TCP buffers of the in-process network stack, in bytes; see netstack.Stack.SetMemoryLimit.
	SocketMemory int
	// Overloads is a counter that rises when incoming packets queue for the CPU. The in-process network stack then shrinks
	// its receive windows; see netstack.Stack.SetOverloads.
	Overloads *atomic.Uint64
	// Device for Given. The device that Open returns owns it and closes it,
	// also when Open fails.
	Device tun.Device
	// Bind sends and receives for the device. Required except for None, which
	// leaves it alone.
	Bind conn.Bind
	// PrivateKey is the X25519 key of this gateway. Required except for None.
	PrivateKey *ecdh.PrivateKey
	// EndpointText returns what Bind.ParseEndpoint understands as the endpoint
	// of a gateway. Required except for None.
	EndpointText func(trust.GatewayID) string
	// ControlSocket serves the state of the device to wg(8) on the UAPI socket, readable only by the
	// user of this process and root. That includes the private key, as with every WireGuard device. If
	// the socket cannot be created, as on platforms other than Linux, the device logs a warning and
	// works without it.
	ControlSocket bool
	// Bubble must be set for a Given device that is opened in a
	// testing/synctest bubble: otherwise a garbage collection during or after
	// the bubble ends the process.
	Bubble bool
	// Egress has the send queues of the wgfast driver; see wgfast.Config.Egress. It may be nil.
	Egress *egress.Sender
	// UseWireGuardGo selects wireguard-go as the driver instead of package wgfast.
	UseWireGuardGo bool
	// AES enables AES-256-GCM beside WireGuard's cipher; see wgfast.Config.AES. The other drivers ignore it.
	AES bool
	// ShortBuffers says that Bind accepts few and short receive buffers, as the Bind of package link does. An in-process
	// device with wgfast then uses less memory. The Bind of wireguard-go needs a whole batch of buffers of 64 KiB each.
	ShortBuffers bool
	// Offload has the switches of TUN GSO and GRO.
	Offload meshtypes.Offload
	// Files keeps the TUN device open across a restart. Open takes over the device that Files has under TUNFile, or else
	// stores the new device there. It may be nil.
	Files *fdset.Set
	// Start, if not nil, keeps a TUN device from reading packets until the channel is closed. It is for an interface that
	// was taken over from the previous process, which is up already and has packets waiting.
	Start <-chan struct{}
	// NoRoute is called with a destination that is in no peer's allowed IPs; see wgfast.Config.NoRoute. Only wgfast calls it.
	NoRoute func(netip.Addr)
	// Now is the clock for the timestamps of wgfast's handshakes; see wgfast.Config.Now. The other drivers read the system clock.
	Now func() time.Time
	// Control is the budget for the retries of handshakes. It may be nil.
	Control *budget.Budget
	// Logger receives log messages; nil discards them.
	Logger *slog.Logger

	// onInitiation is wgfast.Config.OnInitiation, which the device sets for its driver.
	onInitiation func(wgfast.Key)
}

// TUNFile is the name of the TUN device in Config.Files.
const TUNFile = "tun"

// validName is what wg-quick accepts as the name of an interface: it goes into
// the path of the control socket. 15 is IFNAMSIZ − 1.
var validName = regexp.MustCompile(`^[a-zA-Z0-9_=+.-]{1,15}$`)

func (c Config) validate() error {
	var errs []error
	fault := func(format string, args ...any) { errs = append(errs, fmt.Errorf(format, args...)) }
	switch c.Kind {
	case meshtypes.DeviceTUN, meshtypes.DeviceNetstack, meshtypes.DeviceNone:
	case Given:
		if c.Device == nil {
			fault("device: want one, for kind given")
		}
	default:
		fault("kind %q: want tun, netstack, given or none", c.Kind)
	}
	needsName := c.Name != "" || c.Kind == meshtypes.DeviceTUN
	badName := !validName.MatchString(c.Name) || c.Name == "." || c.Name == ".."
	if needsName && badName {
		fault("interface %q: want 1 to 15 of a–z A–Z 0–9 _ = + . -", c.Name)
	}
	if c.MTU != 0 && (c.MTU < minMTU || c.MTU > maxMTU) {
		fault("mtu %d: want %d to %d", c.MTU, minMTU, maxMTU)
	}
	if c.Kind == meshtypes.DeviceNone {
		return errors.Join(errs...)
	}
	if c.Bind == nil {
		fault("bind: want one")
	}
	if c.PrivateKey == nil || c.PrivateKey.Curve() != ecdh.X25519() {
		fault("private key: want one of x25519")
	}
	if c.EndpointText == nil {
		fault("endpoint text: want a function")
	}
	return errors.Join(errs...)
}

// Open makes a device without peers. It returns configuration errors, errors.ErrUnsupported for a TUN
// device on another platform than Linux, os.ErrPermission without CAP_NET_ADMIN, os.ErrNotExist
// without /dev/net/tun, os.ErrExist for an interface name that is in use, or an error of Bind.Open.
func Open(c Config) (Device, error) { return open(c, openInterface) }

// OpenWithoutTUN is Open for the other kinds of device. It does not refer to the code for TUN interfaces.
func OpenWithoutTUN(c Config) (Device, error) {
	return open(c, func(Config, int) (tun.Device, error) { return nil, errors.ErrUnsupported })
}

func openInterface(c Config, mtu int) (tun.Device, error) {
	t, err := openTUNFrom(c.Files, c.Start, c.Name, mtu)
	if err != nil {
		return nil, fmt.Errorf("open interface %s: %w", c.Name, err)
	}
	if t, err = withOffloads(t, offload.Resolve(c.Offload)); err != nil {
		return nil, fmt.Errorf("interface %s: %w", c.Name, err)
	}
	return t, nil
}

func open(c Config, openTUN func(c Config, mtu int) (tun.Device, error)) (Device, error) {
	newDriver := newFast
	if c.UseWireGuardGo {
		newDriver = newWireGuardGo
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	if err := c.validate(); err != nil {
		if c.Kind == Given && c.Device != nil {
			err = errors.Join(err, c.Device.Close())
		}
		return nil, err
	}
	mtu := cmp.Or(c.MTU, DefaultMTU)
	switch c.Kind {
	case meshtypes.DeviceTUN:
		t, err := openTUN(c, mtu)
		if err != nil {
			return nil, err
		}
		return openUserspace(c, t, nil, mtu, newDriver) // nil: only a DeviceNetstack has a network stack
	case meshtypes.DeviceNetstack:
		s, err := netstack.New(mtu, c.Addresses)
		if err != nil {
			return nil, fmt.Errorf("open network stack: %w", err)
		}
		s.SetMemoryLimit(c.SocketMemory)
		s.SetOverloads(c.Overloads)
		return openUserspace(c, s.TUN(), s, mtu, newDriver)
	case Given:
		if c.MTU == 0 {
			var err error
			if mtu, err = c.Device.MTU(); err != nil {
				return nil, errors.Join(fmt.Errorf("mtu of the given device: %w", err), c.Device.Close())
			}
		}
		return openUserspace(c, c.Device, nil, mtu, newDriver)
	}
	return newNone(mtu), nil
}

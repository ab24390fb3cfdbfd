package wgdev

import (
	"io"
	"time"

	"golang.zx2c4.com/wireguard/conn"
	"golang.zx2c4.com/wireguard/tun"

	"github.com/planetmesh/planetmesh/overlay/internal/model/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// Driver is a WireGuard implementation in this process. The Device around the Driver validates changes, retries
// handshakes, and closes the Driver last. The methods must be safe for concurrent use.
type Driver interface {
	// Up starts forwarding.
	Up() error
	// Set applies validated changes.
	Set(changes engine.Changes) error
	// Stats reports the bytes received and sent and the last handshake (zero: none) of each peer.
	Stats(report func(key trust.ExchangeKey, rx, tx uint64, handshake time.Time)) error
	// LastHandshakes returns a lookup of a peer's last handshake, which reports false for an unknown peer.
	LastHandshakes() (func(trust.ExchangeKey) (time.Time, bool), error)
	// Initiate starts a handshake: with restart after discarding the session, else only if
	// there is no session. It reports false for an unknown peer.
	Initiate(key trust.ExchangeKey, restart bool) bool
	// Rekey starts a handshake and keeps the current session meanwhile.
	Rekey(key trust.ExchangeKey)
	// Close closes the tun.Device and the conn.Bind, and waits for the driver's goroutines.
	Close()

	// preshare sets the preshared key of a peer.
	preshare(key trust.ExchangeKey, secret [32]byte) error
	// states returns the endpoint, the counters and the allowed IPs of each peer.
	states() (map[trust.ExchangeKey]*peerState, error)
	// write writes the state as wg(8) reads it.
	write(w io.Writer) error
	// divert sets the function that sees each outgoing packet before encryption, for an Interceptor. nil removes it.
	divert(*takeFunc)
	// sender returns the function with which an Interceptor reinjects packets. They bypass the function of divert.
	sender() func([][]byte)
}

// driverFactory makes a Driver that owns t and bind, also when it fails.
type driverFactory func(c Config, t tun.Device, bind conn.Bind) (Driver, error)

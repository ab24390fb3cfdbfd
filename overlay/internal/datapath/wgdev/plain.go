package wgdev

import (
	"bytes"
	"cmp"
	"crypto/ecdh"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"golang.zx2c4.com/wireguard/conn"
	"golang.zx2c4.com/wireguard/device"
	"golang.zx2c4.com/wireguard/tun"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/egress"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/offload"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// Plain is a wireguard-go device for peers that are not gateways, such as phones and routers with standard WireGuard.
// Those peers may roam and have preshared keys. The caller configures them with UAPI lines, and the package comment's rules
// for changes, endpoints and handshakes do not apply. The methods are safe for concurrent use.
type Plain struct {
	dev      *device.Device
	tun      *guardedTUN // signals a failure of the interface
	uapi     *uapiServer // the socket for wg(8); nil if it could not be created
	refusals *refusals   // learns of refused packets from wireguard-go's log

	mu     sync.RWMutex // read-locked while dev is in use; wireguard-go panics if it is closed meanwhile
	closed bool

	uapiRunning sync.WaitGroup // uapi.run
	once        sync.Once
	done        chan struct{}
	err         error // of Close; valid once done is closed
}

// PlainConfig is what OpenPlain needs.
type PlainConfig struct {
	// Name of the network interface, as in Config. Required.
	Name string
	// MTU in bytes; 0 means DefaultMTU.
	MTU int
	// Port to listen at; 0 means any.
	Port uint16
	// Bind sends and receives. Required.
	Bind conn.Bind
	// PrivateKey of this end. Required.
	PrivateKey *ecdh.PrivateKey
	// Device is the packet interface; nil means a kernel TUN interface with that name. OpenPlain owns
	// it, also when it fails.
	Device tun.Device
	// Shape wraps the function that reads packets from the interface, to queue them and limit their rate; see
	// wireguard.Config.Shape. It may be nil.
	Shape func(egress.ReadFunc) egress.ReadFunc
	// Refused is called for each packet whose source is outside its peer's allowed IPs. It may be nil.
	Refused func(ipv6 bool)
	// Logger receives log messages; nil discards them.
	Logger *slog.Logger
}

// PlainPeer is the state of a peer.
type PlainPeer struct {
	PeerStats        // Rx counts only authenticated packets
	Endpoint  string // empty if unknown
	// StaleHandshake is the timestamp, by the peer's clock, of its last handshake initiation that was refused as a
	// replay; zero if none.
	StaleHandshake time.Time
}

// OpenPlain makes a device without peers. Errors are those of Open, and that of a
// port that is in use.
func OpenPlain(c PlainConfig) (*Plain, error) {
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	check := Config{
		Kind: meshtypes.DeviceTUN, Name: c.Name, MTU: c.MTU, Bind: c.Bind, PrivateKey: c.PrivateKey,
		EndpointText: func(trust.GatewayID) string { return "" }, // unused, but validate requires it
	}
	if err := check.validate(); err != nil {
		if c.Device != nil {
			err = errors.Join(err, c.Device.Close())
		}
		return nil, err
	}
	t := c.Device
	if t == nil {
		var err error
		if t, err = openTUN(c.Name, cmp.Or(c.MTU, DefaultMTU)); err != nil {
			return nil, fmt.Errorf("open interface %s: %w", c.Name, err)
		}
		if t, err = withOffloads(t, offload.Resolve(meshtypes.Offload{})); err != nil {
			return nil, fmt.Errorf("interface %s: %w", c.Name, err)
		}
	}
	p := &Plain{tun: newGuardedTUN(t), refusals: newRefusals(c.Refused), done: make(chan struct{})}
	if c.Shape != nil {
		p.tun.read = c.Shape(t.Read)
	}
	p.dev = device.NewDevice(p.tun, c.Bind, p.refusals.wrapLogger(newLogger(c.Logger)))
	// The interface may still be down; a port in use must be reported now.
	err := p.dev.IpcSet(fmt.Sprintf("private_key=%x\nlisten_port=%d\n", c.PrivateKey.Bytes(), c.Port))
	if err == nil {
		err = p.dev.Up()
	}
	if err != nil {
		p.dev.Close()
		return nil, fmt.Errorf("listen at udp port %d: %w", c.Port, err)
	}
	if p.uapi, err = listenUAPI(uapiDir, c.Name, p.dev.IpcGetOperation); err != nil {
		c.Logger.Warn("no control socket for wg", "interface", c.Name, "err", err)
	} else {
		p.uapiRunning.Go(p.uapi.run)
	}
	go p.closeOnFailure() // ends with the device
	return p, nil
}

// Set changes the device by lines of WireGuard's configuration protocol
// (https://www.wireguard.com/xplatform/).
func (p *Plain) Set(lines string) error {
	return p.whileOpen(func() error { return p.dev.IpcSet(lines) })
}

// Peers returns the state of each peer. Empty when closed.
func (p *Plain) Peers() map[trust.ExchangeKey]PlainPeer {
	out := make(map[trust.ExchangeKey]PlainPeer)
	_ = p.whileOpen(func() error { // a closed device has no peers
		var b bytes.Buffer
		if err := p.dev.IpcGetOperation(&b); err != nil {
			return err
		}
		states, err := parseUAPI(b.Bytes())
		current := make(map[*device.Peer]bool, len(states))
		for key, s := range states {
			peer := p.dev.LookupPeer(device.NoisePublicKey(key))
			current[peer] = true
			out[key] = PlainPeer{PeerStats: s.stats, Endpoint: s.endpoint, StaleHandshake: p.refusals.staleHandshake(peer)}
		}
		p.refusals.keepOnly(current) // This forgets the refusals of removed peers.
		return err
	})
	return out
}

// Initiate starts a handshake with a peer whose endpoint is known, as a liveness probe.
func (p *Plain) Initiate(key trust.ExchangeKey) error {
	return p.whileOpen(func() error {
		peer := p.dev.LookupPeer(device.NoisePublicKey(key))
		if peer == nil {
			return ErrNoPeer
		}
		return peer.SendHandshakeInitiation(false) // false: this is not a retransmission
	})
}

// whileOpen calls f, and keeps the device open meanwhile. It returns ErrClosed for a closed device.
func (p *Plain) whileOpen(f func() error) error {
	p.mu.RLock()
	defer p.mu.RUnlock()
	if p.closed {
		return ErrClosed
	}
	return f()
}

// Done is closed when the device has ended: after Close, or because its interface
// went away.
func (p *Plain) Done() <-chan struct{} { return p.done }

// Err says why the device ended by itself; nil if it did not.
func (p *Plain) Err() error {
	select {
	case <-p.tun.failed:
		return fmt.Errorf("interface failed: %w", p.tun.cause)
	default:
		return nil
	}
}

// Close ends everything and waits for it. It may be called again.
func (p *Plain) Close() error {
	p.once.Do(func() {
		var errs []error
		if p.uapi != nil {
			errs = append(errs, p.uapi.close())
		}
		p.mu.Lock()
		p.closed = true
		p.mu.Unlock()
		p.dev.Close()
		p.uapiRunning.Wait()
		p.err = errors.Join(append(errs, p.tun.closeErr)...)
		close(p.done)
	})
	<-p.done
	return p.err
}

// closeOnFailure closes the device if its interface fails.
func (p *Plain) closeOnFailure() {
	select {
	case <-p.tun.failed:
		_ = p.Close() // later calls return its error
	case <-p.done:
	}
}

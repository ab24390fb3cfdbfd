package wireguard

import (
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"strconv"
	"time"

	"golang.zx2c4.com/wireguard/tun"
)

// Config is what Open needs.
type Config struct {
	// Interface is the name of the network interface: 1 to 15 of the characters that
	// wg-quick allows. Required.
	Interface string
	// MTU of the interface in bytes, 1280 to 65455; 0 means DefaultMTU.
	MTU int
	// Port is the UDP port; 0 means any.
	Port uint16
	// PrivateKey of this end. Required.
	PrivateKey Secret
	// Peers at the start; see Endpoint.SetPeers.
	Peers []Peer
	// Device is the packet interface; nil means a TUN interface of Linux. The Endpoint owns it and
	// closes it, also when Open fails.
	Device tun.Device
	// Shape wraps the function that reads the packets for the peers from the interface. Pass overlay.Mesh.Shape to make
	// these packets count against the upload limit of a gateway. Shape may be nil.
	Shape func(read ReadFunc) ReadFunc
	// Logger receives log messages; nil discards them.
	Logger *slog.Logger
}

// ReadFunc is the type of Read of a tun.Device.
type ReadFunc = func(bufs [][]byte, sizes []int, offset int) (n int, err error)

// DefaultMTU is the default of wg-quick. A packet of that size fits into 1,500 bytes, also in a tunnel over IPv6.
const DefaultMTU = 1420

// MaxPeers is the maximum number of peers of an Endpoint.
const MaxPeers = 256

// Peer is the other end of a tunnel.
type Peer struct {
	// Name identifies the peer in the log. Required.
	Name string
	// PublicKey of the peer. Required and unique.
	PublicKey PublicKey
	// PresharedKey is WireGuard's optional preshared key; zero means none.
	PresharedKey Secret
	// Endpoint is HOST:PORT where the peer listens. A name is resolved again while the peer is silent.
	// Empty means that the peer initiates, as phones do.
	Endpoint string
	// LastEndpoint and LastSource are PeerStatus.Endpoint and Source from before a restart of this program. Open starts a
	// handshake on that path, because the peer notices the restart only after 15 s.
	//
	// Open sends no handshake if this host does not have the address LastSource, as after the move of a virtual IP address.
	// The handshake would come from another address of this host, and the peer would roam to that address and stay there.
	LastEndpoint netip.AddrPort
	LastSource   netip.Addr
	// Keepalive is the persistent keepalive interval; 0 means off. It is in whole seconds, 65535 at
	// most.
	Keepalive time.Duration
	// Allowed are the peer's allowed IPs: the sources it may use and the destinations routed to it. A
	// prefix belongs to one peer.
	Allowed []netip.Prefix
}

// maxKeepalive is the longest keepalive interval that WireGuard's configuration accepts.
const maxKeepalive = 65535 * time.Second

// validate checks a list of peers, and returns all errors joined. own is the public key of this end, which no peer may have.
func validate(peers []Peer, own PublicKey) error {
	var errs []error
	if len(peers) > MaxPeers {
		return fmt.Errorf("%d peers: want at most %d", len(peers), MaxPeers)
	}
	keys := make(map[PublicKey]string)      // the name of the peer that has each key
	owners := make(map[netip.Prefix]string) // the name of the peer that has each prefix
	for _, p := range peers {
		fault := func(format string, args ...any) {
			errs = append(errs, fmt.Errorf("peer %q: "+format, append([]any{p.Name}, args...)...))
		}
		switch other, twice := keys[p.PublicKey]; {
		case p.PublicKey.IsZero():
			fault("has no public key")
		case p.PublicKey == own:
			fault("has the key of this end")
		case twice:
			fault("has the public key of %q", other)
		}
		keys[p.PublicKey] = p.Name
		if p.Endpoint != "" {
			if _, _, err := splitEndpoint(p.Endpoint); err != nil {
				fault("endpoint %q: want HOST:PORT", p.Endpoint)
			}
		}
		if p.Keepalive < 0 || p.Keepalive > maxKeepalive || p.Keepalive%time.Second != 0 {
			fault("keepalive %v: want whole seconds, 0 to %v", p.Keepalive, maxKeepalive)
		}
		for _, a := range p.Allowed {
			if !a.IsValid() || a.Addr().Is4In6() || a != a.Masked() {
				fault("allowed %v: want a prefix without host bits", a)
			}
			if other, twice := owners[a]; twice {
				fault("allowed %v: is behind %q too", a, other)
			}
			owners[a] = p.Name
		}
	}
	return errors.Join(errs...)
}

// splitEndpoint parses HOST:PORT. It refuses an empty host and port 0.
func splitEndpoint(text string) (host string, port uint16, err error) {
	host, number, err := net.SplitHostPort(text)
	if err != nil {
		return "", 0, err
	}
	n, err := strconv.ParseUint(number, 10, 16)
	if err != nil || n == 0 || host == "" {
		return "", 0, errors.New("no host or no port")
	}
	return host, uint16(n), nil
}

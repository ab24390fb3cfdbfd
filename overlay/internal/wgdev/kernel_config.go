package wgdev

import (
	"net"
	"net/netip"
	"time"

	"golang.zx2c4.com/wireguard/conn"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"github.com/planetmesh/planetmesh/overlay/internal/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/trust"
)

// program writes changes as the kernel takes them, in their order.
//
// Kernels before 6.16 cannot take a single prefix from a peer: they replace all
// of them, and a packet in between finds no owner. So the prefix is given to a peer that
// is nobody, and goes with that one.
type program struct {
	nobody  wgtypes.Key
	secrets secrets
	steps   []wgtypes.PeerConfig
	taken   bool // nobody has something
}

// add appends validated changes that start from the table before.
func (p *program) add(before *table, changes engine.Changes, endpoints map[trust.GatewayID]conn.Endpoint) {
	t := before.clone()
	for _, c := range changes {
		key := wgtypes.Key(c.Key)
		switch c.Op {
		case engine.AddPeer:
			// Also if there is none: a peer that an earlier run left has the secret of that run.
			p.steps = append(p.steps, wgtypes.PeerConfig{PublicKey: key, PresharedKey: new(wgtypes.Key(p.secrets[c.Peer])), Endpoint: kernelEndpoint(endpoints[c.Peer])})
		case engine.RemovePeer:
			p.steps = append(p.steps, wgtypes.PeerConfig{PublicKey: key, Remove: true})
		case engine.AddPrefix:
			p.give(key, c.Prefix)
		case engine.RemovePrefix:
			if t.owner[c.Prefix] == c.Key {
				p.take(c.Prefix)
			}
		}
		_ = t.change(c) // it was found to be right
	}
}

// give makes a peer the owner of a prefix, in one step with taking it from another.
func (p *program) give(key wgtypes.Key, prefix netip.Prefix) {
	network := net.IPNet{IP: prefix.Addr().AsSlice(), Mask: net.CIDRMask(prefix.Bits(), prefix.Addr().BitLen())}
	if n := len(p.steps); n > 0 && p.steps[n-1].PublicKey == key && !p.steps[n-1].Remove && len(p.steps[n-1].AllowedIPs) < maxStep {
		p.steps[n-1].AllowedIPs = append(p.steps[n-1].AllowedIPs, network)
		return
	}
	p.steps = append(p.steps, wgtypes.PeerConfig{PublicKey: key, UpdateOnly: key != p.nobody, AllowedIPs: []net.IPNet{network}})
}

func (p *program) take(prefix netip.Prefix) {
	p.taken = true
	p.give(p.nobody, prefix)
}

// call makes the kernel send a keepalive, and begin a handshake if there is no session:
// it does so when a regular one is switched on (set_peer in drivers/net/wireguard/netlink.c).
func (p *program) call(key wgtypes.Key) {
	for _, interval := range []time.Duration{time.Minute, 0} {
		p.steps = append(p.steps, wgtypes.PeerConfig{PublicKey: key, UpdateOnly: true, PersistentKeepaliveInterval: &interval})
	}
}

// maxStep is the most prefixes of a step, and the most steps of a request. A request
// that is longer than 32 peers or 256 prefixes is cut by the library, which then leaves out
// the endpoint of a peer that comes a second time (buildBatches of wgctrl).
const maxStep = 16

// requests are the steps in parts that the library passes on as they are.
func (p *program) requests() [][]wgtypes.PeerConfig {
	steps := p.steps
	if p.taken {
		steps = append(steps, wgtypes.PeerConfig{PublicKey: p.nobody, Remove: true})
	}
	var out [][]wgtypes.PeerConfig
	for len(steps) > 0 {
		n := min(len(steps), maxStep)
		out, steps = append(out, steps[:n]), steps[n:]
	}
	return out
}

// outside is an endpoint that also serves devices which do not send through its Bind.
type outside interface {
	// Address is where to send.
	Address() netip.AddrPort
	// Sent notes packets of up to so many bytes.
	Sent(longest int)
}

// kernelEndpoint is where a virtual endpoint leads now, nil if nowhere.
func kernelEndpoint(e conn.Endpoint) *net.UDPAddr {
	if e == nil {
		return nil
	}
	to, _ := netip.ParseAddrPort(e.DstToString()) // else it has no port
	if o, ok := e.(outside); ok {
		to = o.Address()
	}
	if to.Port() == 0 || to.Addr().IsUnspecified() {
		return nil
	}
	return net.UDPAddrFromAddrPort(netip.AddrPortFrom(to.Addr().Unmap(), to.Port()))
}

package wgdev

import (
	"net"
	"net/netip"
	"time"

	"golang.zx2c4.com/wireguard/conn"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"github.com/planetmesh/planetmesh/overlay/internal/model/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// kernelBatch translates changes into wgctrl peer configurations, in order.
//
// Kernels before 6.16 cannot remove a single allowed IP: they replace the whole list, and a packet in
// between finds no owner. So the prefix is moved to a dummy peer, which is then removed.
type kernelBatch struct {
	dummy   wgtypes.Key
	secrets secrets
	steps   []wgtypes.PeerConfig
	taken   bool // the dummy peer owns a prefix
}

// add appends validated changes that start from the table before.
func (p *kernelBatch) add(before *table, changes engine.Changes, endpoints map[trust.GatewayID]conn.Endpoint) {
	t := before.clone()
	for _, c := range changes {
		key := wgtypes.Key(c.Key)
		switch c.Op {
		case engine.AddPeer:
			// Set a zero key too: a peer adopted from an earlier run has that run's preshared key.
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
		_ = t.change(c) // already validated
	}
}

// give moves a prefix to a peer atomically.
func (p *kernelBatch) give(key wgtypes.Key, prefix netip.Prefix) {
	network := net.IPNet{IP: prefix.Addr().AsSlice(), Mask: net.CIDRMask(prefix.Bits(), prefix.Addr().BitLen())}
	if n := len(p.steps); n > 0 && p.steps[n-1].PublicKey == key && !p.steps[n-1].Remove && len(p.steps[n-1].AllowedIPs) < maxStep {
		p.steps[n-1].AllowedIPs = append(p.steps[n-1].AllowedIPs, network)
		return
	}
	p.steps = append(p.steps, wgtypes.PeerConfig{PublicKey: key, UpdateOnly: key != p.dummy, AllowedIPs: []net.IPNet{network}})
}

func (p *kernelBatch) take(prefix netip.Prefix) {
	p.taken = true
	p.give(p.dummy, prefix)
}

// keepalive makes the kernel send a keepalive, and start a handshake if there is no session: it does
// so when a persistent keepalive is switched on (set_peer in drivers/net/wireguard/netlink.c).
func (p *kernelBatch) keepalive(key wgtypes.Key) {
	for _, interval := range []time.Duration{time.Minute, 0} {
		p.steps = append(p.steps, wgtypes.PeerConfig{PublicKey: key, UpdateOnly: true, PersistentKeepaliveInterval: &interval})
	}
}

// maxStep limits the prefixes of a step and the steps of a request. wgctrl splits a request with more
// than 32 peers or 256 prefixes, and then omits the endpoint of a peer that occurs a second time (its
// buildBatches).
const maxStep = 16

// requests splits the steps into requests that wgctrl passes on unchanged.
func (p *kernelBatch) requests() [][]wgtypes.PeerConfig {
	steps := p.steps
	if p.taken {
		steps = append(steps, wgtypes.PeerConfig{PublicKey: p.dummy, Remove: true})
	}
	var out [][]wgtypes.PeerConfig
	for len(steps) > 0 {
		n := min(len(steps), maxStep)
		out, steps = append(out, steps[:n]), steps[n:]
	}
	return out
}

// externalEndpoint is a virtual endpoint that also serves devices which do not send through its Bind.
type externalEndpoint interface {
	// Address is where to send.
	Address() netip.AddrPort
	// Sent reports that packets of up to so many bytes were sent.
	Sent(longest int)
}

// kernelEndpoint is the current address of a virtual endpoint, nil if it has none.
func kernelEndpoint(e conn.Endpoint) *net.UDPAddr {
	if e == nil {
		return nil
	}
	to, _ := netip.ParseAddrPort(e.DstToString()) // else it has no port
	if o, ok := e.(externalEndpoint); ok {
		to = o.Address()
	}
	if to.Port() == 0 || to.Addr().IsUnspecified() {
		return nil
	}
	return net.UDPAddrFromAddrPort(netip.AddrPortFrom(to.Addr().Unmap(), to.Port()))
}

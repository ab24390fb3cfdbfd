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

// kernelBatch translates changes into steps, in order. A step is one wgctrl peer configuration.
//
// Kernels before 6.16 cannot remove a single allowed IP. They can only replace a peer's whole list, and meanwhile packets
// find no peer. So the batch moves the prefix to a dummy peer, and removes that peer at the end.
type kernelBatch struct {
	dummy     wgtypes.Key // the public key of the dummy peer
	secrets   secrets     // the preshared keys for added peers
	steps     []wgtypes.PeerConfig
	dummyUsed bool // the dummy peer owns a prefix
}

// add appends validated changes that start from the table before.
func (p *kernelBatch) add(before *table, changes engine.Changes, endpoints map[trust.GatewayID]conn.Endpoint) {
	t := before.clone() // t follows the changes, so that it knows the owner of a prefix at each step.
	for _, c := range changes {
		key := wgtypes.Key(c.Key)
		switch c.Op {
		case engine.AddPeer:
			// Set a zero key too: a peer adopted from an earlier run has that run's preshared key.
			p.steps = append(p.steps, wgtypes.PeerConfig{
				PublicKey:    key,
				PresharedKey: new(wgtypes.Key(p.secrets[c.Peer])),
				Endpoint:     kernelEndpoint(endpoints[c.Peer]),
			})
		case engine.RemovePeer:
			p.steps = append(p.steps, wgtypes.PeerConfig{PublicKey: key, Remove: true})
		case engine.AddPrefix:
			p.assignPrefix(key, c.Prefix)
		case engine.RemovePrefix:
			if t.owner[c.Prefix] == c.Key { // A prefix that has moved to another peer stays there.
				p.removePrefix(c.Prefix)
			}
		}
		_ = t.change(c) // already validated
	}
}

// assignPrefix moves a prefix to a peer atomically. It extends the last step if that step configures the same peer.
func (p *kernelBatch) assignPrefix(key wgtypes.Key, prefix netip.Prefix) {
	network := net.IPNet{IP: prefix.Addr().AsSlice(), Mask: net.CIDRMask(prefix.Bits(), prefix.Addr().BitLen())}
	if len(p.steps) > 0 {
		last := &p.steps[len(p.steps)-1]
		if last.PublicKey == key && !last.Remove && len(last.AllowedIPs) < maxStep {
			last.AllowedIPs = append(last.AllowedIPs, network)
			return
		}
	}
	// Only the dummy peer may be created by this step.
	p.steps = append(p.steps, wgtypes.PeerConfig{PublicKey: key, UpdateOnly: key != p.dummy, AllowedIPs: []net.IPNet{network}})
}

// removePrefix takes a prefix from its peer, by moving the prefix to the dummy peer.
func (p *kernelBatch) removePrefix(prefix netip.Prefix) {
	p.dummyUsed = true
	p.assignPrefix(p.dummy, prefix)
}

// keepalive makes the kernel send a keepalive, and start a handshake if there is no session. The kernel does that when a
// persistent keepalive is switched on (set_peer in drivers/net/wireguard/netlink.c). So one step switches the persistent
// keepalive on, and the next step switches it off again.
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
	if p.dummyUsed {
		steps = append(steps, wgtypes.PeerConfig{PublicKey: p.dummy, Remove: true})
	}
	var out [][]wgtypes.PeerConfig
	for len(steps) > 0 {
		n := min(len(steps), maxStep)
		out = append(out, steps[:n])
		steps = steps[n:]
	}
	return out
}

// externalEndpoint is a virtual endpoint with the extra methods that the kernel's WireGuard needs. The kernel does not
// send through the Bind, so it needs a real address, and the Bind does not see its traffic.
type externalEndpoint interface {
	// Address is where to send.
	Address() netip.AddrPort
	// Sent tells the endpoint that packets were sent, none of them longer than longest bytes.
	Sent(longest int)
}

// kernelEndpoint is the current address of a virtual endpoint, nil if it has none.
func kernelEndpoint(e conn.Endpoint) *net.UDPAddr {
	if e == nil {
		return nil
	}
	to, _ := netip.ParseAddrPort(e.DstToString()) // After an error the port is 0, which is checked below.
	if o, ok := e.(externalEndpoint); ok {
		to = o.Address()
	}
	if to.Port() == 0 || to.Addr().IsUnspecified() {
		return nil
	}
	return net.UDPAddrFromAddrPort(netip.AddrPortFrom(to.Addr().Unmap(), to.Port()))
}

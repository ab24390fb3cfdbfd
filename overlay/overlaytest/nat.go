package overlaytest

import (
	"fmt"
	"net/netip"
	"time"

	"github.com/planetmesh/planetmesh/internal/emulation/natbox"
)

// NAT is a router that translates hosts, and other NATs, to one address.
type NAT struct {
	network *Network
	outer   *NAT        // that hides this one; nil: its address is public
	addr    netip.Addr  // guarded by Network.mu
	box     *natbox.Box // guarded by Network.mu
}

// NATOptions describe the behaviour of a NAT in the terms of RFC 4787. The zero value is a typical
// home router.
type NATOptions struct {
	// Symmetric is short for a Mapping that is AddressAndPortDependent.
	Symmetric bool
	// Open is short for a Filtering that is EndpointIndependent.
	Open bool
	// Timeout is after how long without traffic from inside a mapping ends;
	// zero means two minutes (RFC 4787, REQ-5).
	Timeout time.Duration

	// Mapping says which destinations see a socket at the same public port; Usual is
	// EndpointIndependent. It overrides Symmetric.
	Mapping Dependence
	// Filtering says which sources may send to a public port: any, addresses that were sent to, or
	// address and port pairs that were sent to; Usual is AddressAndPortDependent. It overrides Open.
	Filtering Dependence
	// Ports says how public ports are chosen.
	Ports Ports
	// Hairpin lets internal hosts reach each other at their public addresses.
	Hairpin bool
	// InboundRefresh makes inbound traffic refresh mappings too.
	InboundRefresh bool
	// Limit is how many mappings and destinations the NAT remembers; zero
	// means 65,536.
	Limit int
}

// Dependence is a mapping or filtering behaviour of RFC 4787.
type Dependence = natbox.Dependence

// The kinds of dependence.
const (
	Usual                   = natbox.Usual // a typical home router
	EndpointIndependent     = natbox.EndpointIndependent
	AddressDependent        = natbox.AddressDependent
	AddressAndPortDependent = natbox.AddressAndPortDependent
)

// Ports is how a NAT chooses public ports.
type Ports = natbox.Ports

// Port assignment behaviours (RFC 4787, section 4.2.1).
const (
	KeepPorts   = natbox.KeepPorts   // port preservation: the socket's port if it is free, else another one
	SeizePorts  = natbox.SeizePorts  // port overloading: always the socket's port; an older mapping of it ends
	ChangePorts = natbox.ChangePorts // no port preservation
)

// box are the options of the translation, none of them Usual.
func (o NATOptions) box() natbox.Options {
	b := natbox.Options{
		Mapping: o.Mapping, Filtering: o.Filtering, Ports: o.Ports, Hairpin: o.Hairpin,
		Timeout: o.Timeout, InboundRefresh: o.InboundRefresh, Limit: o.Limit,
	}
	if b.Mapping == Usual {
		b.Mapping = EndpointIndependent
		if o.Symmetric {
			b.Mapping = AddressAndPortDependent
		}
	}
	if b.Filtering == Usual {
		b.Filtering = AddressAndPortDependent
		if o.Open {
			b.Filtering = EndpointIndependent
		}
	}
	return b
}

// NAT returns a new router with a public address, which must be unused. It panics on invalid options.
func (n *Network) NAT(public netip.Addr, o NATOptions) *NAT { return n.newNAT(nil, public, o) }

// NAT returns a new router behind this one, as with CGNAT. The address must be unused in the whole
// Network.
func (t *NAT) NAT(addr netip.Addr, o NATOptions) *NAT { return t.network.newNAT(t, addr, o) }

func (n *Network) newNAT(outer *NAT, addr netip.Addr, o NATOptions) *NAT {
	if err := o.box().Validate(); err != nil {
		panic(fmt.Sprintf("overlaytest: NAT %v: %v", addr, err))
	}
	t := &NAT{network: n, outer: outer, addr: addr, box: natbox.New(addr, o.box())}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.nats[addr] = t
	return t
}

// Host returns the host with an address behind the NAT. The address must be
// unique in the whole Network.
func (t *NAT) Host(addr netip.Addr) *Host {
	t.network.mu.Lock()
	defer t.network.mu.Unlock()
	return t.network.hostLocked(addr, t)
}

// Restart makes the router forget all its mappings, as a power failure does.
func (t *NAT) Restart() {
	t.network.mu.Lock()
	defer t.network.mu.Unlock()
	t.box.Forget()
}

// translateLocked returns what a datagram has for addresses where it arrives;
// false if a router does not let it pass. It goes up from LAN to LAN until it
// is where its destination is, and down from there.
func (n *Network) translateLocked(h *Host, from, to netip.AddrPort, now time.Time) (_, _ netip.AddrPort, ok bool) {
	f := natbox.Flow{Protocol: natbox.UDP, From: netip.AddrPortFrom(h.current, from.Port()), To: to}
	lan, down := h.nat, false // nil: the internet
	for {
		verdict := natbox.Dropped
		if host := n.reachable[f.To.Addr()]; host != nil && host.nat == lan {
			return f.From, netip.AddrPortFrom(host.addr, f.To.Port()), true
		}
		if t := n.nats[f.To.Addr()]; t != nil && t.outer == lan {
			f, verdict = t.box.In(f, now)
			lan, down = t, true
		} else if lan != nil && !down {
			f, verdict = lan.box.Out(f, now)
			if down = f.To != to; !down { // else it comes back from the NAT's own address
				lan = lan.outer
			}
		}
		if verdict != natbox.Passed {
			return f.From, f.To, false
		}
	}
}

// RestartNAT makes the NATs in front of a gateway forget their mappings.
func (g *Gateway) RestartNAT() {
	for _, t := range g.nats {
		t.Restart()
	}
	if len(g.nats) > 0 {
		g.world.invariants.shaken(g)
	}
}

// finds reports whether the NATs of two gateways let them find each other.
func finds(a, b *Gateway) bool {
	if len(a.nats) == 0 || len(b.nats) == 0 || a.nats[0] != b.nats[0] {
		return punches(a.behind, b.behind)
	}
	// One that is in the LAN that they share has an address there.
	return len(a.nats) == 1 || len(b.nats) == 1 || a.behind[0].Hairpin && punches(a.behind, b.behind)
}

// hides is how a chain of NATs looks from outside: what one of them makes
// dependent on the destination is so for all.
func hides(nats []NATOptions) natbox.Options {
	mapping, filtering := EndpointIndependent, EndpointIndependent
	for _, o := range nats {
		b := o.box()
		mapping, filtering = max(mapping, b.Mapping), max(filtering, b.Filtering)
	}
	return natbox.Options{Mapping: mapping, Filtering: filtering}
}

// punches reports whether two hosts behind NATs can reach each other directly.
func punches(a, b []NATOptions) bool { return natbox.Punchable(hides(a), hides(b)) }

package overlaytest

import (
	"fmt"
	"net/netip"
	"time"

	"github.com/planetmesh/planetmesh/internal/emulation/natbox"
)

// NAT is a simulated router that translates the hosts behind it to one outer address. A NAT may itself be behind a NAT.
// Package natbox does the translation, and the Network passes each datagram through the NATs on its path.
type NAT struct {
	network    *Network
	outer      *NAT        // the NAT in front of this NAT; nil if addr is public
	addr       netip.Addr  // the outer address; guarded by Network.mu
	translator *natbox.Box // keeps the mappings and translates; guarded by Network.mu
}

// NATOptions describe the behaviour of a NAT in the terms of RFC 4787. The zero value is a typical
// home router.
type NATOptions struct {
	// Symmetric is short for a Mapping that is AddressAndPortDependent.
	Symmetric bool
	// Open is short for a Filtering that is EndpointIndependent.
	Open bool
	// Timeout is how long a mapping lasts without outbound traffic; zero means two minutes (RFC 4787, REQ-5).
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

// resolved converts the options for package natbox. It replaces Usual by the behaviour that Symmetric and Open select.
func (o NATOptions) resolved() natbox.Options {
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
	if err := o.resolved().Validate(); err != nil {
		panic(fmt.Sprintf("overlaytest: NAT %v: %v", addr, err))
	}
	t := &NAT{network: n, outer: outer, addr: addr, translator: natbox.New(addr, o.resolved())}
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
	t.translator.Forget()
}

// translateLocked passes a datagram of h through the NATs on its path. It returns the source that the receiver sees and
// the address of the receiving socket. ok is false if a NAT drops the datagram, or if the destination is unreachable.
//
// The datagram first travels outwards, NAT by NAT, until it is in the network that has its destination address. If that
// address belongs to a NAT, the datagram then travels inwards until it reaches a host.
func (n *Network) translateLocked(h *Host, from, to netip.AddrPort, now time.Time) (_, _ netip.AddrPort, ok bool) {
	f := natbox.Flow{Protocol: natbox.UDP, From: netip.AddrPortFrom(h.current, from.Port()), To: to}
	lan := h.nat     // the NAT in whose inner network the datagram is; nil means the internet
	inbound := false // the datagram has turned inwards, and must not travel outwards again
	for {
		verdict := natbox.Dropped // stays if no NAT takes the datagram
		if host := n.reachable[f.To.Addr()]; host != nil && host.nat == lan {
			return f.From, netip.AddrPortFrom(host.addr, f.To.Port()), true // sockets are listed under the host's first address
		}
		if t := n.nats[f.To.Addr()]; t != nil && t.outer == lan {
			f, verdict = t.translator.In(f, now)
			lan = t
			inbound = true
		} else if lan != nil && !inbound {
			f, verdict = lan.translator.Out(f, now)
			// A NAT that hairpins changes the destination, and sends the datagram back into its inner network.
			inbound = f.To != to
			if !inbound {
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
		g.world.invariants.resetPathUptimes(g)
	}
}

// natsAllowDirectPath reports whether the NATs of two gateways let the gateways find a direct path. The World demands such
// a path only then. In general, the gateways need hole punching. Gateways that each have their own NAT behind a shared
// NAT meet at its public address, so the shared NAT must also hairpin.
func natsAllowDirectPath(a, b *Gateway) bool {
	shareOutermostNAT := len(a.nats) > 0 && len(b.nats) > 0 && a.nats[0] == b.nats[0]
	if !shareOutermostNAT {
		return canHolePunch(a.behind, b.behind)
	}
	// A gateway that is directly behind the shared NAT has an address in the shared network, which the other gateway reaches.
	if len(a.nats) == 1 || len(b.nats) == 1 {
		return true
	}
	return a.behind[0].Hairpin && canHolePunch(a.behind, b.behind)
}

// combinedBehaviour returns the behaviour of a chain of NATs as seen from outside. The mapping and the filtering are
// each as restrictive as in the most restrictive NAT of the chain.
func combinedBehaviour(nats []NATOptions) natbox.Options {
	mapping, filtering := EndpointIndependent, EndpointIndependent
	for _, o := range nats {
		b := o.resolved()
		mapping, filtering = max(mapping, b.Mapping), max(filtering, b.Filtering) // a higher value is more restrictive
	}
	return natbox.Options{Mapping: mapping, Filtering: filtering}
}

// canHolePunch reports whether two hosts behind these chains of NATs can reach each other directly.
func canHolePunch(a, b []NATOptions) bool {
	return natbox.Punchable(combinedBehaviour(a), combinedBehaviour(b))
}

// Package natbox does the translation of a NAT with one public address, for all kinds of NAT that RFC 4787 distinguishes.
// It has no clock, no socket and no goroutine. The virtual network of overlay/overlaytest, the routers of
// lab/netlab and the test bed all translate with it, so that a kind of NAT behaves the same in all three.
//
// [Box.Out] and [Box.In] translate addresses and ports, [Box.PacketOut] and [Box.PacketIn] whole IPv4 packets.
//
// A packet from inside creates a mapping, which gives the inside socket a public port. Each mapping has a filter, which
// decides who may send to that port from outside. Hairpinning is the forwarding of a packet from an inside host to the
// public port of another inside host. Each packet gets a Verdict: Passed, Dropped, or Own if it is for the NAT itself.
package natbox

import (
	"errors"
	"fmt"
	"net/netip"
	"time"
)

// Options describe the kind of a NAT, in the terms of RFC 4787. The zero value is what most home routers do.
type Options struct {
	// Mapping says which destinations see the same public port of a socket (section 4.1). Usual is EndpointIndependent.
	Mapping Dependence
	// Filtering says who may send to a public port: any host, any port of a host to which the socket has sent, or only an
	// address and port to which the socket has sent (section 5). Usual is AddressAndPortDependent.
	Filtering Dependence
	// Ports says how public ports are chosen (section 4.2.1).
	Ports Ports
	// Hairpin lets the hosts inside reach each other at their public addresses (section 6).
	Hairpin bool
	// Timeout is how long a UDP mapping lasts without traffic. Zero means two minutes, the least that REQ-5 allows.
	// Many routers have a shorter timeout.
	Timeout time.Duration
	// InboundRefresh makes traffic from outside refresh a mapping, as traffic from inside always does (section 4.3).
	InboundRefresh bool
	// Limit bounds the entries of the table: one for each mapping, and one for each destination that a mapping's filter
	// knows. Zero means 65,536. A packet that needs a new entry in a full table is dropped.
	Limit int
}

// Dependence says on which part of the remote endpoint a mapping or a filter depends.
type Dependence int

// The kinds of dependence.
const (
	Usual Dependence = iota // what most home routers do; see Options
	EndpointIndependent
	AddressDependent
	AddressAndPortDependent
)

// Ports is how a NAT chooses public ports. A public port always has the parity of the socket's port, and is below 1024
// only if the socket's port is.
type Ports int

// The ways to choose ports.
const (
	KeepPorts   Ports = iota // the port that the socket has, if it is free; otherwise another port
	SeizePorts               // always the port that the socket has; another mapping with that public port is removed
	ChangePorts              // never the port that the socket has
)

// defaultLimit is one entry for each port of a protocol.
const defaultLimit = 1 << 16

// Validate says what is wrong with the options.
func (o Options) Validate() error {
	var errs []error
	note := func(bad bool, field string, value any, reason string) {
		if bad {
			errs = append(errs, fmt.Errorf("%s: %v %s", field, value, reason))
		}
	}
	note(o.Mapping < Usual || o.Mapping > AddressAndPortDependent, "Mapping", int(o.Mapping), "is no dependence")
	note(o.Filtering < Usual || o.Filtering > AddressAndPortDependent, "Filtering", int(o.Filtering), "is no dependence")
	note(o.Ports < KeepPorts || o.Ports > ChangePorts, "Ports", int(o.Ports), "is no way to choose them")
	note(o.Timeout < 0, "Timeout", o.Timeout, "is negative")
	note(o.Limit < 0, "Limit", o.Limit, "is negative")
	return errors.Join(errs...)
}

// String describes the options, such as "endpoint-independent mapping, address-dependent filtering, ports kept, hairpin".
func (o Options) String() string {
	o = o.withDefaults()
	names := map[Dependence]string{
		EndpointIndependent: "endpoint-independent", AddressDependent: "address-dependent",
		AddressAndPortDependent: "address- and port-dependent",
	}
	s := fmt.Sprintf("%s mapping, %s filtering, ports %s", names[o.Mapping], names[o.Filtering],
		map[Ports]string{KeepPorts: "kept", SeizePorts: "seized", ChangePorts: "changed"}[o.Ports])
	if o.Hairpin {
		s += ", hairpin"
	}
	return s
}

func (o Options) withDefaults() Options {
	if o.Mapping == Usual {
		o.Mapping = EndpointIndependent
	}
	if o.Filtering == Usual {
		o.Filtering = AddressAndPortDependent
	}
	if o.Timeout == 0 {
		o.Timeout = 2 * time.Minute
	}
	if o.Limit == 0 {
		o.Limit = defaultLimit
	}
	return o
}

// Protocol is the number of a protocol in the IP header.
type Protocol uint8

// The protocols that are translated. Of ICMP, a Box translates echoes, and errors about packets of all three protocols.
// The identifier of an echo takes the place of the inside host's port.
const (
	ICMP Protocol = 1
	TCP  Protocol = 6
	UDP  Protocol = 17
)

// Flow is the protocol, the source and the destination of a packet.
type Flow struct {
	Protocol Protocol
	From, To netip.AddrPort
}

// Verdict is what becomes of a packet.
type Verdict int

// The verdicts.
const (
	Dropped Verdict = iota // the packet is dropped, for example by the filter or because the table is full
	Passed                 // the packet is translated and forwarded
	Own                    // the packet is for the NAT itself and stays unchanged, because no mapping has its port
)

// Box is one NAT. It is not safe for concurrent use.
type Box struct {
	public    netip.Addr
	options   Options
	table     table
	fragments map[fragmentKey]translation // the translation of each fragmented packet whose last fragment has not passed yet
}

// New returns a NAT with a public address and an empty table. The options must be valid.
func New(public netip.Addr, o Options) *Box {
	b := &Box{public: public, options: o.withDefaults()}
	b.Forget()
	return b
}

// Forget empties the table, as a power failure does.
func (b *Box) Forget() {
	b.table = newTable(b.options)
	b.fragments = make(map[fragmentKey]translation)
}

// Out translates the flow of a packet from inside, and creates or refreshes its mapping. A packet for the NAT's public
// address returns to the inside if the NAT hairpins. The filter then treats the packet as if it came from outside.
func (b *Box) Out(f Flow, now time.Time) (Flow, Verdict) {
	hairpin := f.To.Addr() == b.public
	if hairpin {
		switch target := b.table.byPublicPort(socket{f.Protocol, f.To.Port()}, now); {
		case target == nil:
			return f, Own
		case !b.options.Hairpin:
			return f, Dropped
		}
	}
	m := b.table.open(f, now)
	if m == nil {
		return f, Dropped
	}
	f.From = netip.AddrPortFrom(b.public, m.public.port)
	if !hairpin {
		return f, Passed
	}
	// The translated packet enters again, as if from outside.
	f, v := b.In(f, now)
	if v == Own { // The sender's new mapping has just seized a port, which removed the mapping of the destination.
		v = Dropped
	}
	return f, v
}

// In translates the flow of a packet from outside, if a mapping has its destination port and the filter admits its source.
func (b *Box) In(f Flow, now time.Time) (Flow, Verdict) {
	if f.To.Addr() != b.public {
		return f, Dropped
	}
	m := b.table.byPublicPort(socket{f.Protocol, f.To.Port()}, now)
	if m == nil {
		return f, Own
	}
	if !b.table.admits(m, f.From, now) {
		return f, Dropped
	}
	f.To = m.inside
	return f, Passed
}

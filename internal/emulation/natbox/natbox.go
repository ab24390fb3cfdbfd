// Package natbox is the translation of a NAT with one public address, for all kinds that RFC 4787 tells apart. It is a
// function of what it is given: it has no clock, no socket and no goroutine. The virtual network of overlay/overlaytest,
// the routers of internal/lab/netlab and the test bed translate with it, so that a kind of NAT is the same in all three.
//
// [Box.Out] and [Box.In] translate addresses and ports, [Box.PacketOut] and [Box.PacketIn] whole IPv4 packets.
package natbox

import (
	"errors"
	"fmt"
	"net/netip"
	"time"
)

// Options are the kind of a NAT, in the words of RFC 4787. The zero value is what routers of homes mostly do.
type Options struct {
	// Mapping says which destinations see the same public port of a socket (section 4.1). Usual is EndpointIndependent.
	Mapping Dependence
	// Filtering says who may send to a public port: any host, one with an address that was sent to, or one with an
	// address and port that were sent to (section 5). Usual is AddressAndPortDependent.
	Filtering Dependence
	// Ports says how public ports are chosen (section 4.2.1).
	Ports Ports
	// Hairpin lets those inside reach each other at their public addresses (section 6).
	Hairpin bool
	// Timeout is after how long without traffic a mapping of UDP ends; zero means two minutes, the least that REQ-5
	// allows. Many routers have less.
	Timeout time.Duration
	// InboundRefresh makes traffic from outside prolong mappings too, not only that from inside (section 4.3).
	InboundRefresh bool
	// Limit bounds the table: one entry for a mapping, and one for each destination that its filter knows. Zero means
	// 65,536. What needs a new entry in a full table is dropped.
	Limit int
}

// Dependence is on what of the other end something depends.
type Dependence int

// The kinds of dependence.
const (
	Usual Dependence = iota // what most routers of homes do
	EndpointIndependent
	AddressDependent
	AddressAndPortDependent
)

// Ports is how a NAT chooses public ports. All keep odd and even ports apart, and those below 1024 from the others.
type Ports int

// The ways to choose ports.
const (
	KeepPorts   Ports = iota // the port that the socket has, if it is free; else another one
	SeizePorts               // the port that the socket has; a mapping that has it ends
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

// String is "endpoint-independent mapping, address-dependent filtering, ports kept, hairpin".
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

// The protocols that are translated. Of ICMP these are echoes, whose identifier stands for the port of the inside, and
// errors about packets of all three.
const (
	ICMP Protocol = 1
	TCP  Protocol = 6
	UDP  Protocol = 17
)

// Flow is what a packet has for ends.
type Flow struct {
	Protocol Protocol
	From, To netip.AddrPort
}

// Verdict is what becomes of a packet.
type Verdict int

// The verdicts.
const (
	Dropped Verdict = iota // the filter refuses it, or the table is full
	Passed                 // it goes on, translated
	Own                    // it is for the NAT itself, unchanged: no mapping has the port
)

// Box is one NAT. It is not safe for concurrent use.
type Box struct {
	public    netip.Addr
	options   Options
	table     table
	fragments map[fragment]ends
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
	b.fragments = make(map[fragment]ends)
}

// Out translates a packet from inside. One for the public address itself comes back to the inside if the NAT hairpins;
// filters treat it as if it came from outside.
func (b *Box) Out(f Flow, now time.Time) (Flow, Verdict) {
	back := f.To.Addr() == b.public
	if back {
		switch target := b.table.at(socket{f.Protocol, f.To.Port()}, now); {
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
	if !back {
		return f, Passed
	}
	f, v := b.In(f, now)
	if v == Own { // the sender has just seized the port that it was for
		v = Dropped
	}
	return f, v
}

// In translates a packet from outside.
func (b *Box) In(f Flow, now time.Time) (Flow, Verdict) {
	if f.To.Addr() != b.public {
		return f, Dropped
	}
	m := b.table.at(socket{f.Protocol, f.To.Port()}, now)
	if m == nil {
		return f, Own
	}
	if !b.table.admits(m, f.From, now) {
		return f, Dropped
	}
	f.To = m.inside
	return f, Passed
}

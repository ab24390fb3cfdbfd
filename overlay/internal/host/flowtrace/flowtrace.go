// Package flowtrace sends the packets of a test flow and observes what this host does with them
// (docs/reference/doctor.md). A packet socket sees them arrive and leave, package fw traces them through netfilter, and
// the kernel's counters say why the kernel has dropped them elsewhere. The package reports observations and draws no
// conclusion.
//
// A [Probe] builds and recognises the packets of the flow, a [Sender] injects them, and an [Observer] records a [Fate] for
// each kind of packet. [Examine], [Solicit] and [Overhear] test or listen to the hosts of a LAN.
//
// The host is a gateway of the mesh, and the overlay is its tunnel interface. The client of a flow sends requests, and
// the server sends replies. A link is a network interface. The token is a random number in the packets of a probe, by
// which filters tell those packets from all other traffic.
package flowtrace

import (
	"cmp"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/host/fw"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
)

// Config says what to observe.
type Config struct {
	Probe
	IPv6  bool
	Link  string   // the overlay interface
	Links []string // the interfaces on which the packets are expected
	// DropBeforeOverlay drops the packets that are about to enter the overlay.
	DropBeforeOverlay bool
}

// Fate records what this host did with the packets of one Kind. It merges two sources: the packet capture, which sees a
// packet arrive and leave, and the netfilter trace, which yields one fw.Passage for each packet.
type Fate struct {
	In, Out     string // the interfaces on which the packets arrived and left; "" if the capture did not see that
	First, Last Packet // the headers before and after NAT

	// The fields Hook to Drops describe one packet: a packet that a rule dropped, or else the packet that got furthest.
	Hook   fw.Hook // the last netfilter hook that the packet has entered
	Passed bool    // the packet has reached the end of Hook
	Routed string  // the interface that routing chose; "" before the routing decision
	Mark   uint32  // the firewall mark
	// Drops has the rule that dropped the packet; with iptables-legacy it can have several candidates. Changes has the rules
	// of other programs that have translated, marked or rewritten any packet of this Kind, or exempted it from conntrack.
	Drops, Changes []fw.Rule
}

// Seen reports whether a packet of this Kind was observed.
func (f Fate) Seen() bool { return f.First.Kind != Other }

// Delivered reports whether the packet has passed the input hook.
func (f Fate) Delivered() bool { return f.Hook == fw.Input && f.Passed }

// Fates has a Fate for each Kind.
type Fates [kinds]Fate

// Observation is the result of an Observer.
type Observation struct {
	Fates    Fates
	Untraced error    // why netfilter was not traced; nil if it was traced
	Counters []string // the names of the kernel's counters that have risen; they count all traffic of the host
	IPsec    []string // the policies that apply to the packets
}

// Sender makes packets enter this host.
type Sender interface {
	Send(packet []byte) error
	Close() error
}

// Observer watches the packets of a Probe. Safe for concurrent use.
type Observer struct {
	cfg      Config
	counters map[string]uint64 // the kernel's counters at the start
	names    map[int]string    // a cache of interface names, by index

	mu       sync.Mutex // guards all below
	capture  *capture   // nil after Finish
	tracer   *fw.Tracer // nil if the trace could not start
	untraced error      // why netfilter is not traced
	fates    Fates
	timer    *time.Timer // calls Captured after each Interval, which empties the sockets
}

const (
	// Interval is how often an Observer reads its sockets.
	Interval = 20 * time.Millisecond
	// settling is how long to wait for packets that are still on their way through the host.
	settling = 50 * time.Millisecond
)

// Observe starts an Observer, which the caller must Finish. It needs a packet socket; nftables is optional.
func Observe(cfg Config) (*Observer, error) {
	const withARP = false
	c, err := openCapture(cfg, withARP)
	if err != nil {
		return nil, err
	}
	o := &Observer{cfg: cfg, counters: hostnet.Counters(), names: make(map[int]string), capture: c}
	o.mu.Lock()
	defer o.mu.Unlock()
	o.tracer, o.untraced = trace(cfg)
	o.timer = time.AfterFunc(Interval, func() { o.Captured() })
	return o, nil
}

// trace starts a netfilter trace of the probe's packets.
func trace(cfg Config) (*fw.Tracer, error) {
	return fw.Trace(fw.TraceConfig{Link: cfg.Link, Links: cfg.Links, IPv6: cfg.IPv6, Words: cfg.words(cfg.IPv6),
		Contain: cfg.DropBeforeOverlay})
}

// Captured returns the arrivals and departures so far.
func (o *Observer) Captured() Fates {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.capture != nil {
		o.read()
		o.timer.Reset(Interval)
	}
	return o.fates
}

// read adds the waiting frames to the fates, and lets the tracer read its events.
//
// An incoming frame passes a port before its bridge or VLAN, and an outgoing frame passes them in the opposite order.
// read keeps the last arrival and the first departure, so that a Fate names the bridge or the VLAN.
func (o *Observer) read() {
	for frame := range o.capture.frames {
		p, link := o.cfg.parse(frame.data), o.nameOf(frame.link)
		switch f := &o.fates[p.Kind]; {
		case strings.HasPrefix(link, hostnet.InjectorPrefix): // the interface of the Sender, which is not part of the flow's path
		case frame.outgoing && link == loopback: // the packet stays on this host
		case !frame.outgoing:
			f.In = link
			f.First = p
			f.Last = cmp.Or(f.Last, p) // until a departure is seen, the arrival has the last known headers
		case f.Out == "": // the first departure
			f.Out = link
			f.First = cmp.Or(f.First, p)
			f.Last = p
		}
	}
	if o.tracer != nil {
		o.tracer.Read()
	}
}

const loopback = "lo"

// nameOf returns the name of the interface with an index, or "" if there is no such interface.
func (o *Observer) nameOf(index int) string {
	if _, known := o.names[index]; !known {
		o.names[index] = ""
		if i, err := net.InterfaceByIndex(index); err == nil {
			o.names[index] = i.Name
		}
	}
	return o.names[index]
}

// Finish ends the observation and removes what it has installed. Call it once.
func (o *Observer) Finish() (result Observation) {
	time.Sleep(settling)
	o.mu.Lock()
	defer o.mu.Unlock()
	o.timer.Stop()
	o.read()
	o.capture.close()
	o.capture = nil
	if o.tracer != nil {
		var passages []fw.Passage
		passages, o.untraced = o.tracer.Passages()
		_ = o.tracer.Close() // the next start removes a table that remains, which changes no packet
		for _, p := range passages {
			o.addPassage(p)
		}
	}
	for name, n := range hostnet.Counters() {
		if n > o.counters[name] {
			result.Counters = append(result.Counters, name)
		}
	}
	for _, f := range o.fates[Request : Reply+1] { // Request, LargeRequest and Reply
		if f.Seen() {
			result.IPsec = append(result.IPsec, hostnet.IPsecPolicies(f.Last.From.Addr(), f.Last.To.Addr())...)
		}
	}
	slices.Sort(result.Counters)
	slices.Sort(result.IPsec)
	result.IPsec = slices.Compact(result.IPsec)
	result.Fates = o.fates
	result.Untraced = o.untraced
	return result
}

// addPassage merges the netfilter trace of one packet into the Fate of its Kind. The Fate keeps the first passage that a
// rule dropped, or else the passage that got furthest.
func (o *Observer) addPassage(p fw.Passage) {
	first := o.cfg.parse(p.First)
	f := &o.fates[first.Kind]
	for _, r := range p.Changes {
		if !slices.Contains(f.Changes, r) {
			f.Changes = append(f.Changes, r)
		}
	}
	if len(f.Drops) > 0 { // the Fate already describes a dropped packet
		return
	}
	if len(p.Drops) == 0 {
		// Hooks are numbered in the order in which a packet passes them. A packet for the loopback interface stays on this
		// host, so its way out does not count.
		further := p.Hook > f.Hook || (p.Hook == f.Hook && p.Passed)
		if !further || o.nameOf(p.Out) == loopback {
			return
		}
	}
	f.Hook, f.Passed = p.Hook, p.Passed
	f.Routed = o.nameOf(p.Out)
	f.Mark = p.Mark
	f.Drops = p.Drops
	// The headers from the trace stand in for an arrival or a departure that the capture did not see.
	if f.In == "" {
		f.First = first
	}
	if last := o.cfg.parse(p.Last); last.Kind == first.Kind && (f.Out == "" || len(p.Drops) > 0) {
		f.Last = last
	}
	f.Last = cmp.Or(f.Last, first)
}

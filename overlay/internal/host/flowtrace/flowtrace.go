// Package flowtrace sends the packets of a test flow and observes what this host does with them
// (docs/reference/doctor.md). A packet socket sees them arrive and leave, package fw traces them through netfilter, and
// the kernel's counters say why it has dropped them elsewhere. The package reports observations and draws no conclusion.
package flowtrace

import (
	"cmp"
	"errors"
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
	Links []string // those on which the packets are expected
	// KeepHost leaves nftables alone, so that only arrivals and departures are seen.
	KeepHost bool
	// Contain drops the packets that are about to enter the overlay.
	Contain bool
}

// Fate is what has become of the packets of one Kind.
type Fate struct {
	In, Out     string // the interfaces on which they have arrived and left
	First, Last Packet // before and after NAT
	// The following are those of fw.Passage, for a packet that was dropped or else for the one that got furthest.
	Hook           fw.Hook
	Passed         bool
	Routed         string
	Mark           uint32
	Drops, Changes []fw.Rule
}

// Seen reports whether there was such a packet.
func (f Fate) Seen() bool { return f.First.Kind != Other }

// Delivered reports whether the packet has passed the input hook.
func (f Fate) Delivered() bool { return f.Hook == fw.Input && f.Passed }

// Fates has a Fate for each Kind.
type Fates [kinds]Fate

// Observation is the result of an Observer.
type Observation struct {
	Fates    Fates
	Untraced error    // why netfilter was not traced
	Counters []string // the kernel's counters that have risen, of all traffic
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
	counters map[string]uint64
	names    map[int]string

	mu       sync.Mutex // guards all below
	capture  *capture   // nil after Finish
	tracer   *fw.Tracer
	untraced error
	fates    Fates
	timer    *time.Timer // empties the sockets
}

const (
	// Interval is that at which an Observer has news.
	Interval = 20 * time.Millisecond
	// settling lets a packet that is on its way through the host arrive.
	settling = 50 * time.Millisecond
)

var errKeepHost = errors.New("keepHost forbids it to change nftables for a peer")

// Observe starts an Observer, which the caller must Finish. It needs a packet socket; nftables is optional.
func Observe(cfg Config) (*Observer, error) {
	c, err := openCapture(cfg, false)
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

func trace(cfg Config) (*fw.Tracer, error) {
	if cfg.KeepHost {
		return nil, errKeepHost
	}
	return fw.Trace(fw.TraceConfig{Link: cfg.Link, Links: cfg.Links, IPv6: cfg.IPv6, Words: cfg.words(cfg.IPv6), Contain: cfg.Contain})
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

// read adds the waiting frames. A frame passes a port before its bridge or VLAN, and leaves in the opposite order.
func (o *Observer) read() {
	for frame := range o.capture.frames {
		p, link := o.cfg.parse(frame.data), o.nameOf(frame.link)
		switch f := &o.fates[p.Kind]; {
		case strings.HasPrefix(link, hostnet.InjectorPrefix), frame.outgoing && link == loopback:
		case !frame.outgoing:
			f.In, f.First, f.Last = link, p, cmp.Or(f.Last, p)
		case f.Out == "":
			f.Out, f.First, f.Last = link, cmp.Or(f.First, p), p
		}
	}
	if o.tracer != nil {
		o.tracer.Read()
	}
}

const loopback = "lo"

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
	if o.capture = nil; o.tracer != nil {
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
	for _, f := range o.fates[Request : Reply+1] {
		if f.Seen() {
			result.IPsec = append(result.IPsec, hostnet.IPsecPolicies(f.Last.From.Addr(), f.Last.To.Addr())...)
		}
	}
	slices.Sort(result.Counters)
	slices.Sort(result.IPsec)
	result.Fates, result.Untraced, result.IPsec = o.fates, o.untraced, slices.Compact(result.IPsec)
	return result
}

func (o *Observer) addPassage(p fw.Passage) {
	first := o.cfg.parse(p.First)
	f := &o.fates[first.Kind]
	for _, r := range p.Changes {
		if !slices.Contains(f.Changes, r) {
			f.Changes = append(f.Changes, r)
		}
	}
	further := p.Hook > f.Hook || p.Hook == f.Hook && p.Passed
	if len(f.Drops) > 0 || len(p.Drops) == 0 && (!further || o.nameOf(p.Out) == loopback) {
		return
	}
	f.Hook, f.Passed, f.Routed, f.Mark, f.Drops = p.Hook, p.Passed, o.nameOf(p.Out), p.Mark, p.Drops
	if f.In == "" {
		f.First = first
	}
	if last := o.cfg.parse(p.Last); last.Kind == first.Kind && (f.Out == "" || len(p.Drops) > 0) {
		f.Last = last
	}
	f.Last = cmp.Or(f.Last, first)
}

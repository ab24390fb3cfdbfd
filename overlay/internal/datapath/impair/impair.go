// Package impair adds latency, loss and rate limits to what a gateway sends, in real time, like netem.
//
// An operator's rule impairs the traffic to a prefix or to sites. The caller turns the rules into a [Plan], which sorts
// packets into classes and gives each class a link: the delay, loss and rate to emulate. A [Shaper] applies the plan.
package impair

import (
	"errors"
	"maps"
	"math"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/internal/emulation/shaper"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/wgdev"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/wgfast"
	"github.com/planetmesh/planetmesh/overlay/internal/model/lpm"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/planet"
)

// Class is a traffic class: its packets share a rate and keep their order.
type Class struct {
	Rule string // the target of the impairment rule, by which Counts groups the classes
	Site string // the destination site; empty if the rule is for a prefix
}

// Plan assigns packets to traffic classes. A class without a link is not impaired.
type Plan struct {
	Links    map[Class]planet.Link
	Prefixes map[netip.Prefix]Class   // for IP packets, by destination; the longest prefix wins
	Peers    map[trust.GatewayID]Peer // for probes, replies and gossip
}

// Peer says how the mesh's own datagrams for a gateway are impaired. Those are probes, their replies, and gossip.
// By default, only the probes of a latency measurement are impaired, so that they report what the packets of hosts experience.
type Peer struct {
	Class
	Control bool // impair all probes, replies and gossip too
}

// Counts are the packet counters of a rule. Overflow counts the drops at a full queue.
type Counts struct{ Packets, Lost, Overflow uint64 }

// batch is how many packets are sent at a time.
const batch = 64

// Shaper impairs the traffic of one gateway. IP packets come from the WireGuard device (take), and control datagrams from
// package link (Hold). Both wait in the queues of package shaper, until an alarm wakes a goroutine that sends them.
//
// Set and Close must not run concurrently. The other methods are safe for concurrent use.
type Shaper struct {
	interceptor wgdev.Interceptor
	diverted    []netip.Prefix // the sorted destinations that interceptor diverts
	alarm       alarm
	began       time.Time
	running     sync.WaitGroup

	mu      sync.Mutex // guards all below
	plan    Plan
	classes *lpm.Table[Class]      // plan.Prefixes, for longest prefix matches
	paths   map[Class]*shaper.Path // the state of each impaired class
	shaper  *shaper.Shaper
	wakeAt  time.Duration // the deadline for which the alarm is set; math.MaxInt64 if there is none
}

// Open returns a Shaper that impairs nothing yet. virtual says that the clock may be that of testing/synctest.
func Open(device wgdev.Device, virtual bool) (_ *Shaper, err error) {
	l := &Shaper{began: time.Now(), classes: new(lpm.Table[Class]), shaper: shaper.New(rand.Uint64()), wakeAt: math.MaxInt64}
	if virtual {
		l.alarm = newTimer()
	} else if l.alarm, err = newAlarm(); err != nil {
		return nil, err
	}
	if l.interceptor, err = wgdev.Intercept(device, l.take); err != nil {
		return nil, errors.Join(err, l.alarm.Close())
	}
	l.running.Go(func() { // ends with the alarm
		for l.alarm.wait() {
			l.send(func() time.Duration { return time.Since(l.began) })
		}
	})
	return l, nil
}

// Close ends the impairment, and sends the delayed packets at once.
func (l *Shaper) Close() error {
	err := l.Set(Plan{})
	l.adopt(Plan{}) // a failed Set has kept the old plan
	err = errors.Join(err, l.alarm.Close())
	l.running.Wait()
	l.send(func() time.Duration { return math.MaxInt64 }) // at the latest possible time, every packet is due
	return errors.Join(err, l.interceptor.Close())
}

// Set replaces the plan, unless there is an error. Classes that stay keep their queues and counts.
func (l *Shaper) Set(p Plan) error {
	// The device needs to divert only the prefixes whose class has a link.
	unimpaired := func(prefix netip.Prefix) bool {
		_, impaired := p.Links[p.Prefixes[prefix]]
		return !impaired
	}
	wanted := slices.DeleteFunc(slices.SortedFunc(maps.Keys(p.Prefixes), netip.Prefix.Compare), unimpaired)
	if !slices.Equal(wanted, l.diverted) {
		if err := l.interceptor.Divert(wanted); err != nil {
			return err
		}
	}
	l.diverted = wanted
	l.adopt(p)
	return nil
}

// adopt makes p the current plan, without a change to the diverted prefixes.
func (l *Shaper) adopt(p Plan) {
	classes := new(lpm.Table[Class])
	for prefix, class := range p.Prefixes {
		classes.Insert(prefix, class)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	paths := make(map[Class]*shaper.Path, len(p.Links))
	for class, link := range p.Links {
		path := l.paths[class]
		if path == nil {
			path = new(shaper.Path)
		}
		path.Link = link
		paths[class] = path
	}
	l.plan = p
	l.classes = classes
	l.paths = paths
}

// Counts returns the counters by rule, summed over the rule's classes.
func (l *Shaper) Counts() map[string]Counts {
	l.mu.Lock()
	defer l.mu.Unlock()
	out := make(map[string]Counts)
	for class, p := range l.paths {
		c := out[class.Rule]
		out[class.Rule] = Counts{c.Packets + p.Packets, c.Lost + p.Lost, c.Overflow + p.Overflow}
	}
	return out
}

// MTU returns the MTU that the plan sets for the link to a gateway, or 0.
func (l *Shaper) MTU(peer trust.GatewayID) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.plan.Links[l.plan.Peers[peer].Class].MTU
}

// Hold is a link.Holder, which is offered each probe, reply and gossip datagram for a peer. measuring marks the probes of
// a latency measurement. If the plan impairs the datagram, Hold reports true and later passes a copy to send, unless the
// datagram is lost. Otherwise the caller sends the datagram.
func (l *Shaper) Hold(peer trust.GatewayID, measuring bool, datagram []byte, send func([]byte)) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	p := l.plan.Peers[peer]
	return (measuring || p.Control) && l.arriveLocked(p.Class, shaper.Packet{Data: datagram, Send: send})
}

// take is the interceptor's callback. It reports whether the Shaper has taken the IP packet, which the device must then not send.
func (l *Shaper) take(packet []byte) bool {
	to := wgfast.Destination(packet)
	l.mu.Lock()
	defer l.mu.Unlock()
	class, ok := l.classes.Lookup(to)
	return ok && l.arriveLocked(class, shaper.Packet{Data: packet})
}

// arriveLocked passes a packet to the shaper. It reports false, and does nothing, if the class is not impaired.
func (l *Shaper) arriveLocked(class Class, packet shaper.Packet) bool {
	p := l.paths[class]
	if p == nil {
		return false
	}
	l.shaper.Arrive(p, time.Since(l.began), packet)
	l.wakeLocked()
	return true
}

// wakeLocked sets the alarm for the next packet, unless the alarm already fires early enough.
func (l *Shaper) wakeLocked() {
	if at, ok := l.shaper.Next(); ok && at < l.wakeAt {
		l.wakeAt = at
		l.alarm.set(shaper.SleepDuration(at - time.Since(l.began)))
	}
}

// send sends all packets that are due: control datagrams through their own functions, IP packets through the interceptor.
func (l *Shaper) send(now func() time.Duration) {
	var packets [][]byte
	for due := l.due(now()); len(due) > 0; due = l.due(now()) {
		packets = packets[:0]
		for _, p := range due {
			if p.Send != nil {
				p.Send(p.Data)
			} else {
				packets = append(packets, p.Data)
			}
		}
		if len(packets) > 0 {
			l.interceptor.Send(packets)
		}
	}
}

// due dequeues a batch of the packets that are due. If there are none, it sets the alarm for the next packet.
func (l *Shaper) due(now time.Duration) []shaper.Packet {
	l.mu.Lock()
	defer l.mu.Unlock()
	due := l.shaper.Leave(now, batch)
	if len(due) == 0 {
		l.wakeAt = math.MaxInt64
		l.wakeLocked()
	}
	return due
}

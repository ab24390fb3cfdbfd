// Package impair adds latency, loss and rate limits to what a gateway sends, in real time, like netem.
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
	Rule string
	Site string
}

// Plan assigns packets to traffic classes. A class without a link is not impaired.
type Plan struct {
	Links    map[Class]planet.Link
	Prefixes map[netip.Prefix]Class // the longest counts
	Peers    map[trust.GatewayID]Peer
}

// Peer says what becomes of datagrams for a gateway.
type Peer struct {
	Class
	Control bool // all of them, not only those that measure
}

// Counts are packets.
type Counts struct{ Packets, Lost, Overflow uint64 }

// batch is how many packets are sent at a time.
const batch = 64

// Shaper is the shaper of a gateway. Safe for concurrent use, but for Set and Close.
type Shaper struct {
	interceptor wgdev.Interceptor
	diverted    []netip.Prefix
	alarm       alarm
	began       time.Time
	running     sync.WaitGroup

	mu      sync.Mutex // guards all below
	plan    Plan
	classes *lpm.Table[Class] // of its prefixes
	paths   map[Class]*shaper.Path
	shaper  *shaper.Shaper
	wakes   time.Duration // by when send looks again
}

// Open returns one that impairs nothing yet. virtual says that time may be that of testing/synctest.
func Open(device wgdev.Device, virtual bool) (_ *Shaper, err error) {
	l := &Shaper{began: time.Now(), classes: new(lpm.Table[Class]), shaper: shaper.New(rand.Uint64()), wakes: math.MaxInt64}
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

// Close sends the delayed packets at once.
func (l *Shaper) Close() error {
	err := l.Set(Plan{})
	l.adopt(Plan{})
	err = errors.Join(err, l.alarm.Close())
	l.running.Wait()
	l.send(func() time.Duration { return math.MaxInt64 })
	return errors.Join(err, l.interceptor.Close())
}

// Set replaces the plan, unless there is an error. Classes that stay keep their queues and counts.
func (l *Shaper) Set(p Plan) error {
	wanted := slices.DeleteFunc(slices.SortedFunc(maps.Keys(p.Prefixes), netip.Prefix.Compare), func(prefix netip.Prefix) bool {
		_, impaired := p.Links[p.Prefixes[prefix]]
		return !impaired
	})
	if !slices.Equal(wanted, l.diverted) {
		if err := l.interceptor.Divert(wanted); err != nil {
			return err
		}
	}
	l.diverted = wanted
	l.adopt(p)
	return nil
}

func (l *Shaper) adopt(p Plan) {
	classes := new(lpm.Table[Class])
	for prefix, class := range p.Prefixes {
		classes.Insert(prefix, class)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	paths := make(map[Class]*shaper.Path, len(p.Links))
	for class, link := range p.Links {
		if paths[class] = l.paths[class]; paths[class] == nil {
			paths[class] = new(shaper.Path)
		}
		paths[class].Link = link
	}
	l.plan, l.classes, l.paths = p, classes, paths
}

// Counts are those of each rule.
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

// MTU is that of the link to a gateway.
func (l *Shaper) MTU(peer trust.GatewayID) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.plan.Links[l.plan.Peers[peer].Class].MTU
}

// Hold is a link.Holder.
func (l *Shaper) Hold(peer trust.GatewayID, measuring bool, datagram []byte, send func([]byte)) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	p := l.plan.Peers[peer]
	return (measuring || p.Control) && l.arriveLocked(p.Class, shaper.Packet{Data: datagram, Send: send})
}

func (l *Shaper) take(packet []byte) bool {
	to := wgfast.Destination(packet)
	l.mu.Lock()
	defer l.mu.Unlock()
	class, ok := l.classes.Lookup(to)
	return ok && l.arriveLocked(class, shaper.Packet{Data: packet})
}

func (l *Shaper) arriveLocked(class Class, packet shaper.Packet) bool {
	p := l.paths[class]
	if p == nil {
		return false
	}
	l.shaper.Arrive(p, time.Since(l.began), packet)
	l.wakeLocked()
	return true
}

func (l *Shaper) wakeLocked() {
	if at, ok := l.shaper.Next(); ok && at < l.wakes {
		l.wakes = at
		l.alarm.set(shaper.Nap(at - time.Since(l.began)))
	}
}

// send sends all that is due.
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

func (l *Shaper) due(now time.Duration) []shaper.Packet {
	l.mu.Lock()
	defer l.mu.Unlock()
	due := l.shaper.Leave(now, batch)
	if len(due) == 0 {
		l.wakes = math.MaxInt64
		l.wakeLocked()
	}
	return due
}

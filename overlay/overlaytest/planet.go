package overlaytest

import (
	"fmt"
	"math"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/internal/emulation/shaper"
	"github.com/planetmesh/planetmesh/overlay/internal/diagnosis/simhook"
	"github.com/planetmesh/planetmesh/planet"
)

// distances holds the links that SetDistances has set. Such a link does not use the simple model of Link, but package
// shaper, which is the WAN emulation of real gateways. The shaper is a queue that decides whether and when each packet
// leaves its link. One shaper serves all these links.
//
// sendShapedLocked puts a datagram into the shaper, and a timer calls deliverShaped when the next datagram is due.
// Network.mu guards the fields.
type distances struct {
	delayOnly map[uint64]time.Duration // in a large world, the links that have only a delay and skip the shaper; by Host.directionKey
	paths     map[pair]*shaper.Path    // the links that pass the shaper
	shaper    *shaper.Shaper
	began     time.Time   // time zero of the shaper
	timer     *time.Timer // nil before the first datagram
	frame     []byte      // scratch buffer for a datagram with its headers
	seed      uint64      // Options.Seed
	due       []datagram  // the datagrams that have left the shaper and are not delivered yet

	repeatable *repeatable // nil before MakeRepeatable

	deliverMu sync.Mutex // serialises deliverShaped, including the delivery; it is locked before Network.mu
}

func newDistances(seed uint64) distances {
	s := shaper.New(seed)
	s.Memory = math.MaxInt // no limit, because this shaper holds the packets of all links of the world
	return distances{delayOnly: make(map[uint64]time.Duration), paths: make(map[pair]*shaper.Path), shaper: s, seed: seed, began: time.Now()}
}

// SetDistances gives the hosts of sites the latency and loss of a planet's links. These replace a
// Link; cuts and partitions still apply. On error nothing is changed. planet.Planet.Play calls it over
// time.
func (n *Network) SetDistances(table planet.Table, hosts map[string][]netip.Addr) error {
	for sites, link := range table {
		if len(hosts[sites.From]) == 0 || len(hosts[sites.To]) == 0 {
			return fmt.Errorf("link from %q to %q: want a host at both sites", sites.From, sites.To)
		}
		if err := link.Check(); err != nil {
			return fmt.Errorf("link from %s to %s: %w", sites.From, sites.To, err)
		}
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	for sites, link := range table {
		for _, from := range hosts[sites.From] {
			for _, to := range hosts[sites.To] {
				// A large world does not use the shaper for a link that has only a delay.
				if a, b := n.hosts[from], n.hosts[to]; n.large && a != nil && b != nil {
					if onlyDelay := link == (planet.Link{Delay: link.Delay}); onlyDelay {
						n.distances.delayOnly[a.directionKey(b)] = link.Delay
						continue
					}
					delete(n.distances.delayOnly, a.directionKey(b))
				}
				if n.distances.paths[pair{from, to}] == nil {
					n.distances.paths[pair{from, to}] = new(shaper.Path)
				}
				n.distances.paths[pair{from, to}].Link = link
			}
		}
	}
	return nil
}

// SetDistances is Network.SetDistances for the sites of the gateways. planet.Planet.Renamed gives a
// planet their names.
func (w *World) SetDistances(table planet.Table) error {
	hosts := make(map[string][]netip.Addr)
	for _, g := range w.gateways {
		hosts[g.Site] = append(hosts[g.Site], g.host.addr)
	}
	defer w.invariants.evaluateAllPaths()
	return w.network.SetDistances(table, hosts)
}

// headers is a placeholder for the IPv4 and UDP headers, which count towards the rate and the MTU of a link.
var headers [20 + 8]byte

// sendShapedLocked sends a datagram over the link that SetDistances has set between its hosts, which may lose the
// datagram. It returns false and does nothing if there is no such link.
func (n *Network) sendShapedLocked(h *Host, from netip.AddrPort, to *socket, b []byte) bool {
	d := &n.distances
	p := d.paths[pair{h.addr, to.host.addr}]
	if p == nil {
		return false
	}
	d.frame = append(append(d.frame[:0], headers[:]...), b...)
	if p.Link.MTU > 0 && len(d.frame) > p.Link.MTU {
		n.countLostLocked(h)
		return true
	}
	sent := time.Now()
	// After MakeRepeatable, the mesh's own datagrams bypass the shaper, so that they use none of its random numbers. For
	// the other datagrams, the random numbers depend only on the seed, the link and the time slot.
	if r := d.repeatable; r != nil {
		if !carriesData(b) {
			n.sendControlLocked(h, p.Link, datagram{from: from, to: to, b: slices.Clone(b)})
			return true
		}
		sent = r.began.Add(sent.Sub(r.began).Truncate(simhook.TimeSlot))
		r.reseed(p, d.seed, h, to.host, sent)
	}
	// The shaper reports a drop only in the counters of the path.
	droppedBefore := p.Lost + p.Overflow
	d.shaper.Arrive(p, sent.Sub(d.began), shaper.Packet{Data: d.frame, Send: func(b []byte) {
		d.due = append(d.due, datagram{from: from, to: to, b: slices.Clone(b[len(headers):])})
	}})
	if p.Lost+p.Overflow > droppedBefore {
		n.countLostLocked(h)
	}
	n.armShaperTimerLocked()
	return true
}

// armShaperTimerLocked sets the timer to the time at which the next datagram leaves the shaper.
func (n *Network) armShaperTimerLocked() {
	d := &n.distances
	at, ok := d.shaper.Next()
	if !ok {
		return
	}
	if d.timer == nil {
		d.timer = time.AfterFunc(at-time.Since(d.began), n.deliverShaped)
	} else {
		d.timer.Reset(at - time.Since(d.began))
	}
}

// deliverShaped takes the due datagrams out of the shaper and delivers them. The shaper's timer calls it.
func (n *Network) deliverShaped() {
	n.distances.deliverMu.Lock()
	defer n.distances.deliverMu.Unlock()
	n.mu.Lock()
	for _, p := range n.distances.shaper.Leave(time.Since(n.distances.began), math.MaxInt) {
		p.Send(p.Data) // appends the datagram to the field due
	}
	n.armShaperTimerLocked()
	due := n.distances.due
	n.distances.due = nil
	if r := n.distances.repeatable; r != nil {
		n.scheduleInOrderLocked(r, due)
		due = nil // pump delivers them
	}
	n.mu.Unlock()
	for _, d := range due {
		n.deliver(d)
	}
}

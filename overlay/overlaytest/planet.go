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

// distances are the links of a planet. Network.mu guards them.
type distances struct {
	plain  map[uint64]time.Duration // links that have a delay alone, by Host.towards
	paths  map[pair]*shaper.Path
	shaper *shaper.Shaper
	began  time.Time
	timer  *time.Timer // nil before the first datagram
	frame  []byte
	seed   uint64
	due    []datagram // that have left the shaper

	repeatable *repeatable // nil before MakeRepeatable

	arriving sync.Mutex // is taken before Network.mu, and held while what left the shaper is in use
}

func newDistances(seed uint64) distances {
	s := shaper.New(seed)
	s.Memory = math.MaxInt // it stands for all links of the world
	return distances{plain: make(map[uint64]time.Duration), paths: make(map[pair]*shaper.Path), shaper: s, seed: seed, began: time.Now()}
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
				if a, b := n.hosts[from], n.hosts[to]; n.lean && a != nil && b != nil {
					if link == (planet.Link{Delay: link.Delay}) {
						n.far.plain[a.towards(b)] = link.Delay
						continue
					}
					delete(n.far.plain, a.towards(b))
				}
				if n.far.paths[pair{from, to}] == nil {
					n.far.paths[pair{from, to}] = new(shaper.Path)
				}
				n.far.paths[pair{from, to}].Link = link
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
	defer w.invariants.disturbed()
	return w.network.SetDistances(table, hosts)
}

// headers stand for those of IPv4 and UDP, which count for rate and MTU.
var headers [20 + 8]byte

// travelLocked takes a datagram if a planet's link connects its hosts.
func (n *Network) travelLocked(h *Host, from netip.AddrPort, to *socket, b []byte) bool {
	d := &n.far
	p := d.paths[pair{h.addr, to.host.addr}]
	if p == nil {
		return false
	}
	if d.frame = append(append(d.frame[:0], headers[:]...), b...); p.Link.MTU > 0 && len(d.frame) > p.Link.MTU {
		n.loseLocked(h)
		return true
	}
	sent := time.Now()
	if r := d.repeatable; r != nil {
		if !carriesData(b) {
			n.sendControlLocked(h, p.Link, datagram{from: from, to: to, b: slices.Clone(b)})
			return true
		}
		sent = r.began.Add(sent.Sub(r.began).Truncate(simhook.TimeSlot))
		r.reseed(p, d.seed, h, to.host, sent)
	}
	before := p.Lost + p.Overflow
	d.shaper.Arrive(p, sent.Sub(d.began), shaper.Packet{Data: d.frame, Send: func(b []byte) {
		d.due = append(d.due, datagram{from: from, to: to, b: slices.Clone(b[len(headers):])})
	}})
	if p.Lost+p.Overflow > before {
		n.loseLocked(h)
	}
	n.awaitLocked()
	return true
}

func (n *Network) awaitLocked() {
	d := &n.far
	if at, ok := d.shaper.Next(); ok && d.timer == nil {
		d.timer = time.AfterFunc(at-time.Since(d.began), n.arrive)
	} else if ok {
		d.timer.Reset(at - time.Since(d.began))
	}
}

func (n *Network) arrive() {
	n.far.arriving.Lock()
	defer n.far.arriving.Unlock()
	n.mu.Lock()
	for _, p := range n.far.shaper.Leave(time.Since(n.far.began), math.MaxInt) {
		p.Send(p.Data)
	}
	n.awaitLocked()
	due := n.far.due
	n.far.due = nil
	if r := n.far.repeatable; r != nil {
		n.launchInOrderLocked(r, due)
		due = nil
	}
	n.mu.Unlock()
	for _, d := range due {
		n.deliver(d)
	}
}

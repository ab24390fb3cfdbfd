package overlaytest

import (
	"encoding/binary"
	"hash"
	"hash/fnv"
	"math/rand/v2"
	"net/netip"
	"sync"
	"time"
)

// Network carries datagrams between hosts. It is safe for concurrent use.
//
// A datagram passes these stages in order, and each stage may drop it: the NATs on its path, the cuts and the partition,
// the uplinks of both hosts (Host.SetUplink), and the link between the hosts. The link is that of SetDistances if there
// is such a link, else that of SetLink, else the default link. Before and after these stages, a datagram waits in
// the queues of its hosts (Host.SetCapacity).
type Network struct {
	large bool // the network belongs to a large world; see largeAbove

	mu        sync.Mutex // guards all below
	link      Link       // the default link, for pairs that are not in links
	random    *rand.Rand
	digest    hash.Hash64          // see Digest
	hosts     map[netip.Addr]*Host // by Host.Addr
	sockets   map[netip.AddrPort]*socket
	nats      map[netip.Addr]*NAT // by their outer address
	links     map[pair]Link
	cut       map[pair]bool
	partition map[netip.Addr]int // the group of each host in a partition, 0 for unlisted hosts; nil without a partition
	busyUntil map[pair]time.Time // when a link with a Rate will have sent all queued datagrams
	flight    flight             // datagrams in flight
	pumping   bool               // the goroutine pump runs
	earlier   chan struct{}      // capacity 1: wakes pump, because a new datagram is due before all others
	stats     Stats
	distances distances // the links that SetDistances has set

	reachable map[netip.Addr]*Host // the hosts by their current address, which Gateway.Renumber changes
}

// pair is a direction between two hosts.
type pair struct{ from, to netip.Addr }

// Link describes one direction between two hosts. The zero value is a link
// without delay and faults.
type Link struct {
	// Delay is the one-way latency.
	Delay time.Duration
	// Jitter is added to Delay, uniformly from zero to this.
	Jitter time.Duration
	// Loss is the share of datagrams that get lost, 0 to 1.
	Loss float64
	// Reorder is the share of datagrams that take up to twice as long again,
	// so that later ones overtake them, 0 to 1.
	Reorder float64
	// Duplicate is the share of datagrams that arrive twice, 0 to 1.
	Duplicate float64
	// Rate is in bytes per second; zero means unlimited. A datagram that would wait for more than maxWait is lost.
	Rate int
}

// maxWait is the longest queueing delay at a link with a Rate. It matches a good home router: RFC 8290 aims at less,
// and many routers have more.
const maxWait = 200 * time.Millisecond

// Options describe a Network.
type Options struct {
	// Link is the default link, for every pair of hosts for which SetLink has set no link.
	Link
	// Seed makes the random choices of the network repeatable.
	Seed uint64
}

// Stats are totals of a Network or of a Host.
type Stats struct {
	Packets uint64 // the datagrams that were sent
	Bytes   uint64 // the payload bytes of those datagrams
	Lost    uint64 // the datagrams that were lost, for example by chance, by a cut, or because no socket listened
}

// NewNetwork returns a network without hosts.
func NewNetwork(o Options) *Network {
	return &Network{
		link:      o.Link,
		random:    rand.New(rand.NewPCG(o.Seed, 0)), // repeatable on purpose
		digest:    fnv.New64a(),
		hosts:     make(map[netip.Addr]*Host),
		sockets:   make(map[netip.AddrPort]*socket),
		nats:      make(map[netip.Addr]*NAT),
		links:     make(map[pair]Link),
		cut:       make(map[pair]bool),
		busyUntil: make(map[pair]time.Time),
		earlier:   make(chan struct{}, 1),
		distances: newDistances(o.Seed),

		reachable: make(map[netip.Addr]*Host),
	}
}

// Stats returns the totals so far.
func (n *Network) Stats() Stats {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.stats
}

// Digest returns a hash of the time, the addresses and the length of every datagram that was sent. Two runs with the
// same digest have almost certainly sent the same sequence.
func (n *Network) Digest() uint64 {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.digest.Sum64()
}

// SetLink sets the link for one direction between two hosts. The last call for a direction wins. Datagrams that are
// already in flight are not affected.
func (n *Network) SetLink(from, to netip.Addr, l Link) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.links[pair{from, to}] = l
}

// ResetLink undoes SetLink.
func (n *Network) ResetLink(from, to netip.Addr) {
	n.mu.Lock()
	defer n.mu.Unlock()
	delete(n.links, pair{from, to})
}

// SetDefault changes the link of all pairs for which SetLink has set no link.
func (n *Network) SetDefault(l Link) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.link = l
}

// Link returns the link of one direction between two hosts.
func (n *Network) Link(from, to netip.Addr) Link {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.linkLocked(from, to)
}

func (n *Network) linkLocked(from, to netip.Addr) Link {
	if l, own := n.links[pair{from, to}]; own {
		return l
	}
	return n.link
}

// Cut stops datagrams from one host to another, in this direction, until Mend.
func (n *Network) Cut(from, to netip.Addr) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.cut[pair{from, to}] = true
}

// Mend undoes Cut.
func (n *Network) Mend(from, to netip.Addr) {
	n.mu.Lock()
	defer n.mu.Unlock()
	delete(n.cut, pair{from, to})
}

// Partition stops datagrams between the given groups of hosts, in place of an
// earlier partition. Hosts in none of them form one more group.
func (n *Network) Partition(groups ...[]netip.Addr) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.partition = make(map[netip.Addr]int)
	for i, group := range groups {
		for _, a := range group {
			n.partition[a] = i + 1
		}
	}
}

// Heal undoes Partition.
func (n *Network) Heal() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.partition = nil
}

// Connected reports whether neither a cut nor a partition stops datagrams from one host to another. It ignores loss
// and NATs.
func (n *Network) Connected(from, to netip.Addr) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.connectedLocked(from, to)
}

func (n *Network) connectedLocked(from, to netip.Addr) bool {
	return !n.cut[pair{from, to}] && n.partition[from] == n.partition[to]
}

// send carries a datagram of h through the NATs, the uplinks and the link to the destination socket. Each of these
// stages may drop the datagram. A link of SetDistances takes precedence over a Link.
func (n *Network) send(h *Host, from, to netip.AddrPort, b []byte) {
	now := time.Now()
	n.mu.Lock()
	undelayed := n.sendLocked(h, from, to, b, now)
	n.mu.Unlock()
	for _, d := range undelayed {
		n.deliver(d)
	}
}

// sendLocked does the work of send. It returns the copies of the datagram that have no delay, which the caller must
// deliver after it has released n.mu.
func (n *Network) sendLocked(h *Host, from, to netip.AddrPort, b []byte, now time.Time) (undelayed []datagram) {
	n.countSentLocked(h, from, to, b, now)
	departure, departs := h.departLocked(b, now)
	from, to, passedNATs := n.translateLocked(h, from, to, now)
	s := n.sockets[to]
	if s == nil || !passedNATs || !departs {
		n.countLostLocked(h)
		return nil
	}
	// After MakeRepeatable, WireGuard handshakes are exempt from cuts and partitions.
	if !n.connectedLocked(h.addr, s.host.addr) && !n.distances.repeatable.exempts(b) {
		n.countLostLocked(h)
		return nil
	}
	if !n.passUplinksLocked(h, from, s, b) {
		return nil // an uplink has dropped or queued the datagram
	}
	// A link of SetDistances either has only a delay, or the shaper takes over the datagram.
	fixedDelay, delayOnly := n.distances.delayOnly[h.directionKey(s.host)]
	l := Link{Delay: fixedDelay}
	if !delayOnly {
		if taken := n.sendShapedLocked(h, from, s, b); taken {
			return nil
		}
		l = n.linkLocked(h.addr, s.host.addr)
	}
	// A datagram of one byte is a NAT keepalive. It has refreshed the mappings above, and the receiver would drop it
	// unread, so a large world does not deliver it.
	if n.large && len(b) == 1 {
		return nil
	}
	copies := 1
	switch {
	case l.Loss > 0 && n.random.Float64() < l.Loss:
		n.countLostLocked(h)
		return nil
	case l.Duplicate > 0 && n.random.Float64() < l.Duplicate:
		copies = 2
	}
	for range copies {
		delay, kept := n.delayLocked(pair{h.addr, s.host.addr}, l, len(b), now)
		if !kept {
			n.countLostLocked(h)
			continue
		}
		delay += departure
		d := datagram{at: n.arrival(now, delay), from: from, to: s, b: append([]byte(nil), b...)}
		if delay == 0 {
			undelayed = append(undelayed, d)
			continue
		}
		n.scheduleLocked(d)
	}
	return undelayed
}

// countSentLocked counts a datagram and adds it to the digest.
func (n *Network) countSentLocked(h *Host, from, to netip.AddrPort, b []byte, now time.Time) {
	n.stats.Packets++
	n.stats.Bytes += uint64(len(b))
	h.stats.Packets++
	h.stats.Bytes += uint64(len(b))
	var head [52]byte // the time, both addresses, both ports and the length
	binary.BigEndian.PutUint64(head[0:], uint64(now.UnixNano()))
	src, dst := from.Addr().As16(), to.Addr().As16()
	copy(head[8:], src[:])
	copy(head[24:], dst[:])
	binary.BigEndian.PutUint16(head[40:], from.Port())
	binary.BigEndian.PutUint16(head[42:], to.Port())
	binary.BigEndian.PutUint64(head[44:], uint64(len(b)))
	_, _ = n.digest.Write(head[:]) // a hash never returns an error
}

func (n *Network) countLostLocked(h *Host) {
	n.stats.Lost++
	h.stats.Lost++
}

// delayLocked draws the delay of a datagram, including its time in the queue of a link with a Rate. It returns false if
// that queue is full, so that the datagram is lost.
func (n *Network) delayLocked(p pair, l Link, size int, now time.Time) (time.Duration, bool) {
	delay := l.Delay
	if l.Jitter > 0 {
		delay += time.Duration(n.random.Int64N(int64(l.Jitter)))
	}
	if l.Reorder > 0 && n.random.Float64() < l.Reorder {
		delay += time.Duration(n.random.Int64N(int64(2*delay) + 1))
	}
	if l.Rate > 0 {
		// The link sends one datagram at a time, so this datagram starts when the previous datagram ends.
		start := n.busyUntil[p]
		if start.Before(now) {
			start = now
		}
		if start.Sub(now) > maxWait {
			return 0, false
		}
		end := start.Add(time.Duration(float64(size) / float64(l.Rate) * float64(time.Second)))
		n.busyUntil[p] = end
		delay += end.Sub(now)
	}
	return delay, true
}

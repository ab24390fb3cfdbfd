package overlaytest

import (
	"encoding/binary"
	"net/netip"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/memtun"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/wgdev"
)

// RuleData is the invariant that packets between two gateways arrive while the path between them
// works.
const RuleData = "data"

// traffic generates the test packets of a World that forwards packets (WorldOptions.Carrier), and checks RuleData. Each
// second, every gateway sends one packet to the gateway with the next index, and one packet to a further gateway that
// changes over time.
//
// A gateway violates RuleData if more than maxChanceLosses packets in a row have not arrived, for longer than maxOutage.
// The rule applies only to a path that has worked for that whole time, and for settleTime before.
type traffic struct {
	world *World
	stop  chan struct{} // closed to end run
	done  chan struct{} // closed when run has ended, or if it never starts

	mu      sync.Mutex                // guards all below
	pending map[[2]int]pendingPackets // by the indices of sender and receiver
	quiet   bool                      // the test sends the packets itself
	count   map[string]int            // the number of packets that have arrived, by receiving site
	last    map[[2]int]uint16         // the highest number of World.Send that has arrived, by the indices of sender and receiver
}

// pendingPackets are the packets that one gateway has sent to another gateway since a packet last arrived there.
type pendingPackets struct {
	first, last time.Time // when the first and the last of them were sent
	count       int
}

// maxOutage is how long packets may fail to arrive although the path works. It covers a handshake that was lost twice,
// and the failover to the other gateway of a site after a crash.
const maxOutage = 20 * time.Second

// maxChanceLosses is the number of consecutive packets that a good path never loses by chance. At 2 % loss, twelve
// losses in a row are one case in 10^20.
const maxChanceLosses = 12

// rotationSeconds is how long a gateway keeps the changing destination of its packets.
const rotationSeconds = 30

// mtu is the MTU of the gateways' interfaces, in bytes.
const mtu = 1420

// openDevice is simhook.Hooks.Device. It opens the gateway's WireGuard device on an in-memory interface.
func (g *Gateway) openDevice(c wgdev.Config) (wgdev.Device, error) {
	tap := memtun.New(mtu, g.world.traffic.arrived)
	g.world.invariants.setInterface(g, tap)
	c.Kind = wgdev.Given
	c.Device = tap
	c.MTU = mtu
	c.Bubble = true
	c.Now = g.now
	if g.world.options.Carrier == WireGuard {
		return wgdev.Open(c)
	}
	// The carrier is Model, which must scale to hundreds of gateways.
	c.UseWireGuardGo = false // wireguard-go needs goroutines for each peer
	device, err := wgdev.Open(c)
	if err != nil {
		return nil, err
	}
	return struct{ wgdev.Device }{device}, nil // hides wgdev.Presharer, so that the mesh exchanges no preshared keys
}

func newTraffic(w *World) *traffic {
	return &traffic{
		world: w, stop: make(chan struct{}), done: make(chan struct{}),
		pending: make(map[[2]int]pendingPackets), count: make(map[string]int), last: make(map[[2]int]uint16),
	}
}

// packet returns an IPv4 packet from the first host of one prefix to the first host of another prefix. Its payload is
// the indices of the sending and the receiving gateway.
func packet(from, to netip.Prefix, sender, receiver int) []byte {
	p := make([]byte, 28)
	p[0] = 0x45 // version 4, and a header of 20 bytes
	p[8] = 64   // TTL
	p[9] = 253  // the protocol number for experiments (RFC 3692)
	binary.BigEndian.PutUint16(p[2:], uint16(len(p)))
	src, dst := from.Addr().Next().As4(), to.Addr().Next().As4()
	copy(p[12:], src[:])
	copy(p[16:], dst[:])
	binary.BigEndian.PutUint32(p[20:], uint32(sender))
	binary.BigEndian.PutUint32(p[24:], uint32(receiver))
	return p
}

// arrived counts a test packet that a device delivers to its site, and clears the pending packets of that direction.
func (t *traffic) arrived(p []byte) {
	if len(p) != 28 {
		return // not a test packet
	}
	sender := int(binary.BigEndian.Uint32(p[20:]))
	receiver := int(binary.BigEndian.Uint32(p[24:]))
	key := [2]int{sender, receiver}
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.pending, key)
	t.count[t.world.gateways[receiver].Site]++
	t.last[key] = max(t.last[key], binary.BigEndian.Uint16(p[numberAt:]))
}

// numberAt is the offset of the identification in an IPv4 header, which holds the number of World.Send.
const numberAt = 4

// Send sends a numbered packet from the site of one gateway to the site of another. It needs a Carrier, and does
// nothing if the first gateway does not run.
func (w *World) Send(from, to int, number uint16) {
	p := packet(w.gateways[from].Prefixes[0], w.gateways[to].Prefixes[0], from, to)
	binary.BigEndian.PutUint16(p[numberAt:], number)
	if tap := w.gateways[from].device(); tap != nil {
		tap.Inject(p)
	}
}

// Received returns the highest number of Send that has arrived from one gateway at another, or 0.
func (w *World) Received(from, to int) uint16 {
	w.traffic.mu.Lock()
	defer w.traffic.mu.Unlock()
	return w.traffic.last[[2]int{from, to}]
}

// tick sends the packets of a second and looks for those that are missing.
func (t *traffic) tick(round int) {
	n := len(t.world.gateways)
	for i := range n {
		next := (i + 1) % n
		rotating := (i + 2 + round/rotationSeconds%max(1, n-2)) % n // cycles through the gateways other than i and next
		t.send(i, next)
		t.send(i, rotating)
	}
}

// send sends a test packet from gateway i to gateway j, if such a packet is expected to arrive. It reports a violation
// of RuleData if no packet has arrived for too long although the path works.
func (t *traffic) send(i, j int) {
	from, to := t.world.gateways[i], t.world.gateways[j]
	pathUptime := t.world.invariants.pathUptime(i, j)
	key := [2]int{i, j}
	now := time.Now()
	t.mu.Lock()
	pending := t.pending[key]
	// Packets within a site do not enter the mesh, and a gateway of a pair may be the standby, which cannot send.
	shouldArrive := pathUptime != 0 && from.Site != to.Site && !t.world.paired(from)
	if t.quiet || !shouldArrive {
		delete(t.pending, key)
		t.mu.Unlock()
		return
	}
	if now.Sub(pending.last) > 2*time.Second {
		pending = pendingPackets{first: now} // the count starts again after a pause in sending
	}
	pending.last = now
	pending.count++
	t.pending[key] = pending
	t.mu.Unlock()
	outage := now.Sub(pending.first)
	pathIsStable := pathUptime > settleTime+maxOutage
	if pathIsStable && pending.count > maxChanceLosses && outage > maxOutage {
		t.world.invariants.reportOutage(from, to, outage)
	}
	if tap := from.device(); tap != nil {
		tap.Inject(packet(from.Prefixes[0], to.Prefixes[0], i, j))
	}
}

// paired reports whether a gateway's site has two gateways. Only the active gateway of such a site can send, because
// WireGuard accepts a source address from only one peer.
func (w *World) paired(g *Gateway) bool {
	isFirstOfPair := g.Index > 0 && g.Index <= w.options.Pairs
	return g.second || isFirstOfPair
}

// run sends until the world is closed.
func (t *traffic) run() {
	defer close(t.done)
	ticker := time.NewTicker(time.Second)
	defer ticker.Stop()
	for round := 0; ; round++ {
		select {
		case <-t.stop:
			return
		case <-ticker.C:
		}
		t.tick(round)
	}
}

// Arrived returns how many packets arrived in all. It is zero without a Carrier.
func (w *World) Arrived() int {
	w.traffic.mu.Lock()
	defer w.traffic.mu.Unlock()
	sum := 0
	for _, n := range w.traffic.count {
		sum += n
	}
	return sum
}

// pathUptime returns how long the path between two gateways has worked. It returns zero only if the path does not
// work, or if one of the gateways has lied.
func (inv *invariants) pathUptime(i, j int) time.Duration {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	if !inv.good[i][j] || inv.malicious[i] || inv.malicious[j] {
		return 0
	}
	return max(1, time.Since(inv.since[i][j])) // at least 1 ns, because zero means that the path does not work
}

// reportOutage records a violation of RuleData, unless one of the two sites has changed what it announces.
func (inv *invariants) reportOutage(from, to *Gateway, since time.Duration) {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	if inv.mayWithdraw[to.Site] || inv.mayWithdraw[from.Site] {
		return // the route may have been withdrawn on purpose
	}
	inv.faultLocked(from, RuleData, "no packet to %s arrived for %v", to.Name, since)
}

// setInterface records the in-memory interface of a gateway.
func (inv *invariants) setInterface(g *Gateway, tap *memtun.TUN) {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	inv.taps[g.Index] = tap
}

// device returns the in-memory interface of the gateway, or nil if the gateway does not run. Unlike the other methods
// of Gateway, the goroutine of traffic may call it.
func (g *Gateway) device() *memtun.TUN {
	inv := g.world.invariants
	inv.mu.Lock()
	defer inv.mu.Unlock()
	if !inv.up[g.Index] {
		return nil
	}
	return inv.taps[g.Index]
}

package overlaytest

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
)

// WorldOptions describe a World. The zero value of every field but Gateways is
// usable.
type WorldOptions struct {
	// Gateways is the number of gateways, 1 to 4,000. Gateway 0 creates the mesh and is the seed that
	// every ticket names. More than 64 share the verification of records, use a hash in place of
	// X25519, and receive their datagrams at whole milliseconds.
	Gateways int
	// Pairs is how many sites have two gateways with one prefix: the last
	// Pairs gateways are the second ones of sites 1, 2, 3 …
	Pairs int
	// Hidden is how many gateways are behind a NAT of their own: the last ones
	// before the second ones of Pairs.
	Hidden int
	// NAT is the behaviour of those NATs.
	NAT NATOptions
	// Behind are the NATs of single gateways by their index, the outermost one first; none means a
	// public address. It overrides Hidden. Gateway 0 is always public.
	Behind map[int][]NATOptions
	// Neighbours are gateways whose outermost NAT is one and the same, that of
	// the lowest index: customers of one provider, or two gateways in one home.
	// Each must have a NAT.
	Neighbours []int
	// Relays are the gateways that may relay, besides gateway 0.
	Relays []int
	// Network is the initial network.
	Network Options
	// Carrier selects the data plane; empty means Nothing.
	Carrier Carrier
	// Quiet leaves it to the test to send packets, with World.Send.
	Quiet bool
	// Configure changes the configuration of a gateway before each start; nil
	// changes nothing.
	Configure func(g *Gateway, c *overlay.Config)
	// LookupHost is the DNS resolver of each gateway, also during its join; nil means the resolver of this machine.
	LookupHost func(ctx context.Context, g *Gateway, host string) ([]netip.Addr, error)
	// Bound is how long views of connected gateways may differ after the last
	// fault; zero means 60 s.
	Bound time.Duration
	// Seed makes the random choices of the world repeatable.
	Seed uint64
}

// Carrier selects the data plane of the gateways of a World.
type Carrier string

// The carriers.
const (
	// Nothing forwards no packets: only the control plane runs.
	Nothing Carrier = ""
	// Model forwards packets with the default WireGuard implementation, but without post-quantum preshared
	// keys and WAN emulation: for hundreds of gateways.
	Model Carrier = "model"
	// WireGuard forwards packets with all features of the device, over an in-memory interface: for a few
	// gateways.
	WireGuard Carrier = "wireguard"
)

// World is a mesh of many gateways in one process, in virtual time. Make it
// in a testing/synctest bubble. Its methods are for one goroutine.
type World struct {
	t          testing.TB
	options    WorldOptions
	network    *Network
	random     *rand.Rand
	gateways   []*Gateway
	invariants *invariants
	memo       *record.Memo // nil unless it is lean
	gossip     gossipFaults
	traffic    *traffic
	closing    sync.WaitGroup // meshes that crashed
	founded    time.Time
}

// linger is how long something of a closed mesh may still run: a probe that
// memberlist had under way ends with its own timeout, and a bubble must not
// end before its goroutines.
const linger = 10 * time.Second

// NewWorld creates a mesh of o.Gateways gateways and starts the first. The others have joined but are
// not started. An error ends the test.
func NewWorld(t testing.TB, o WorldOptions) *World {
	t.Helper()
	if o.Bound == 0 {
		o.Bound = time.Minute
	}
	w := &World{
		t: t, options: o, network: NewNetwork(o.Network), founded: time.Now(),
		random: rand.New(rand.NewPCG(o.Seed, 1)), // repeatable on purpose
	}
	w.slim()
	w.invariants, w.traffic = newInvariants(w), newTraffic(w)
	w.gossip.random = rand.New(rand.NewPCG(o.Seed, 2)) // repeatable on purpose
	for i := range o.Gateways {
		w.gateways = append(w.gateways, w.newGateway(i))
	}
	if o.Carrier == Nothing || o.Quiet {
		close(w.traffic.done)
	} else {
		go w.traffic.run() // until wait
	}
	first := w.gateways[0]
	request := overlay.InitRequest{Mesh: "world", Site: first.Site, Gateway: first.Name, Prefixes: first.Prefixes}
	if _, err := overlay.Init(first.disk.open(), request); err != nil {
		t.Fatalf("found the world: %v", err)
	}
	first.mustStart()
	for _, g := range w.gateways[1:] {
		if err := w.enrol(g); err != nil {
			t.Fatal(err)
		}
	}
	return w
}

// Underlay returns the public underlay address of gateway i, from the benchmarking block (RFC 2544),
// so that it is not treated as private.
func Underlay(i int) netip.Addr {
	return netip.AddrFrom4([4]byte{198, 18, byte(i / 250), byte(i%250 + 1)})
}

// hiddenUnderlay is the private address of gateway i behind its NAT.
func hiddenUnderlay(i int) netip.Addr {
	return netip.AddrFrom4([4]byte{172, 16, byte(i / 250), byte(i%250 + 1)})
}

// carrierUnderlay is the address that a NAT of gateway i has behind another one
// (RFC 6598: what providers give to the routers of homes).
func carrierUnderlay(i, level int) netip.Addr {
	return netip.AddrFrom4([4]byte{100, byte(64 + level), byte(i / 250), byte(i%250 + 1)})
}

// sitePrefix is what site i announces.
func sitePrefix(i int) netip.Prefix {
	return netip.PrefixFrom(netip.AddrFrom4([4]byte{10, byte(i / 250), byte(i % 250), 0}), 24)
}

func (w *World) newGateway(i int) *Gateway {
	site, name := i, fmt.Sprintf("gw%d", i)
	o := w.options
	if second := i - (o.Gateways - o.Pairs); second >= 0 {
		site, name = second+1, fmt.Sprintf("gw%db", second+1)
	}
	g := &Gateway{
		Index: i, Name: name, Site: fmt.Sprintf("site%d", site), Prefixes: []netip.Prefix{sitePrefix(site)},
		world: w, disk: &disk{}, second: name != fmt.Sprintf("gw%d", i),
	}
	if hidden := o.Gateways - o.Pairs - o.Hidden; !g.second && i >= hidden {
		g.behind = []NATOptions{o.NAT}
	}
	if nats, own := o.Behind[i]; own {
		g.behind = nats
	}
	if i == 0 {
		g.behind = nil
	}
	g.host = w.place(g)
	return g
}

// place returns the host of a gateway behind its NATs.
func (w *World) place(g *Gateway) *Host {
	if len(g.behind) == 0 {
		return w.network.Host(Underlay(g.Index))
	}
	g.nats = []*NAT{w.outermost(g)}
	for level, o := range g.behind[1:] {
		g.nats = append(g.nats, g.nats[level].NAT(carrierUnderlay(g.Index, level), o))
	}
	return g.nats[len(g.nats)-1].Host(hiddenUnderlay(g.Index))
}

// outermost returns the NAT of a gateway that has a public address.
func (w *World) outermost(g *Gateway) *NAT {
	if slices.Contains(w.options.Neighbours, g.Index) {
		if first := slices.Min(w.options.Neighbours); first < g.Index {
			other := w.gateways[first]
			if len(other.nats) == 0 {
				w.t.Fatalf("found the world: gateway %d has neighbours and no NAT", first)
			}
			g.behind = append([]NATOptions{other.behind[0]}, g.behind[1:]...)
			return other.nats[0]
		}
	}
	return w.network.NAT(Underlay(g.Index), g.behind[0])
}

// Gateway returns gateway i.
func (w *World) Gateway(i int) *Gateway { return w.gateways[i] }

// Gateways returns all gateways; the caller must not change the slice.
func (w *World) Gateways() []*Gateway { return w.gateways }

// Network returns the network under the world.
func (w *World) Network() *Network { return w.network }

// StartAll starts every gateway that does not run.
func (w *World) StartAll() {
	w.t.Helper()
	for _, g := range w.gateways {
		if g.mesh == nil {
			g.mustStart()
		}
	}
}

// Partition stops packets between groups of gateways, given by their indices,
// until Heal. Those in no group form one more.
func (w *World) Partition(groups ...[]int) {
	var hosts [][]netip.Addr
	for _, group := range groups {
		var addrs []netip.Addr
		for _, i := range group {
			addrs = append(addrs, w.gateways[i].host.addr)
		}
		hosts = append(hosts, addrs)
	}
	w.network.Partition(hosts...)
	w.invariants.disturbed()
}

// Heal undoes Partition.
func (w *World) Heal() {
	w.network.Heal()
	w.invariants.disturbed()
}

// Cut stops packets from one gateway to another, in this direction, until Mend.
func (w *World) Cut(from, to int) {
	w.network.Cut(w.gateways[from].host.addr, w.gateways[to].host.addr)
	w.invariants.disturbed()
}

// Mend undoes Cut.
func (w *World) Mend(from, to int) {
	w.network.Mend(w.gateways[from].host.addr, w.gateways[to].host.addr)
	w.invariants.disturbed()
}

// SetLink changes the link from one gateway to another, in this direction.
func (w *World) SetLink(from, to int, l Link) {
	w.network.SetLink(w.gateways[from].host.addr, w.gateways[to].host.addr, l)
	w.invariants.disturbed()
}

// ResetLink undoes SetLink.
func (w *World) ResetLink(from, to int) {
	w.network.ResetLink(w.gateways[from].host.addr, w.gateways[to].host.addr)
	w.invariants.disturbed()
}

// Links calls change, which may set and reset the links of many pairs, and evaluates the paths once
// afterwards.
func (w *World) Links(change func()) {
	w.invariants.hold(change)
	w.invariants.disturbed()
}

// Reaches reports whether packets pass in both directions between two gateways, given cuts and
// partitions.
func (w *World) Reaches(a, b int) bool { return w.connected(w.gateways[a], w.gateways[b]) }

// SetDefault changes the link of all pairs without one of their own.
func (w *World) SetDefault(l Link) {
	w.network.SetDefault(l)
	w.invariants.disturbed()
}

// Running returns the gateways that run.
func (w *World) Running() []*Gateway {
	return slices.DeleteFunc(slices.Clone(w.gateways), func(g *Gateway) bool { return g.mesh == nil })
}

// Faults returns the invariant violations so far.
func (w *World) Faults() []Fault { return w.invariants.broken() }

// Converged says why the views of the running gateways that are connected with
// each other are not identical and complete; nil means that they are.
func (w *World) Converged() error {
	synctest.Wait()
	return w.compare()
}

// Converge lets virtual time pass until all views are identical and complete,
// and returns how long that took, in steps of 50 ms.
func (w *World) Converge(limit time.Duration) (time.Duration, error) {
	start := time.Now()
	for {
		err := w.Converged()
		took := time.Since(start)
		if err == nil || took > limit {
			return took, err
		}
		time.Sleep(50 * time.Millisecond) // virtual
	}
}

// MustConverge is Converge; it ends the test after limit.
func (w *World) MustConverge(limit time.Duration) time.Duration {
	w.t.Helper()
	took, err := w.Converge(limit)
	if err != nil {
		w.t.Fatalf("after %v of virtual time: %v", took, err)
	}
	return took
}

// Close stops every gateway and waits for its goroutines. It fails the test for every Fault.
func (w *World) Close() {
	w.t.Helper()
	for _, err := range w.Stop() {
		w.t.Error(err)
	}
	for _, f := range w.Faults() {
		w.t.Error(f)
	}
}

// enrolTimeout bounds a join, in virtual time.
const enrolTimeout = time.Minute

// enrol joins g by a ticket of the first gateway.
func (w *World) enrol(g *Gateway) error {
	request := overlay.TicketRequest{Site: g.Site, Gateway: g.Name, Prefixes: g.Prefixes, Relay: slices.Contains(w.options.Relays, g.Index)}
	ticket, err := w.gateways[0].mesh.Ticket(request)
	if err != nil {
		return fmt.Errorf("ticket for %s: %w", g.Name, err)
	}
	ctx, cancel := context.WithTimeout(w.t.Context(), enrolTimeout)
	defer cancel()
	options := overlay.JoinOptions{ListenPacket: g.host.ListenPacket, Now: g.now, LookupHost: w.lookupFor(g)}
	_, err = overlay.Join(ctx, g.disk.open(), ticket, options)
	if err != nil {
		return fmt.Errorf("join %s: %w", g.Name, err)
	}
	return nil
}

// lookupFor returns the value of overlay.Config.LookupHost for a gateway.
func (w *World) lookupFor(g *Gateway) func(context.Context, string) ([]netip.Addr, error) {
	if w.options.LookupHost == nil {
		return nil
	}
	return func(ctx context.Context, host string) ([]netip.Addr, error) {
		return w.options.LookupHost(ctx, g, host)
	}
}

// Stop is Close without failing the test for faults. It returns the errors of stopping.
func (w *World) Stop() []error {
	var errs []error
	for _, g := range w.gateways {
		if err := g.Stop(); err != nil {
			errs = append(errs, fmt.Errorf("close %s: %w", g.Name, err))
		}
	}
	w.wait()
	return errs
}

// wait waits until nothing of the gateways runs, all of which were stopped or
// crashed.
func (w *World) wait() {
	close(w.traffic.stop)
	<-w.traffic.done
	w.closing.Wait()
	time.Sleep(linger) // virtual
}

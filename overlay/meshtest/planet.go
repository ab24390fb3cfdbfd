package meshtest

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay"
	"github.com/planetmesh/planetmesh/overlay/internal/diagnosis/simhook"
	"github.com/planetmesh/planetmesh/overlay/meshnet"
	"github.com/planetmesh/planetmesh/overlay/overlaytest"
	"github.com/planetmesh/planetmesh/planet"
)

// Planet is a running mesh named "test", with one gateway for each site. The gateway of the first site is the issuer.
// Call the methods from the goroutine of the test. An error, such as an unknown site, ends the test.
type Planet struct {
	t       testing.TB
	options Options
	network *overlaytest.Network
	sites   map[string]*site
	hosts   map[string][]netip.Addr // by site
	random  *rand.Rand              // of InjectFaults
	running sync.WaitGroup          // the replay of the file, and gateways that are closing
}

// site is a host and its disk.
type site struct {
	host    *overlaytest.Host
	store   *overlay.MemStore
	gateway *meshnet.Gateway // nil: stopped
	inside  simhook.Inside   // of gateway
}

// Options are the arguments of [RunWith].
type Options struct {
	// Planet has the sites and links. Required.
	Planet *planet.Planet
	// Seed determines loss, jitter and the faults of [Planet.InjectFaults]. The environment variable MESHTEST_SEED
	// replaces it.
	Seed uint64
	// Configure changes the configuration of a gateway before each start, for example its Logger. It may be nil.
	Configure func(site string, c *overlay.Config)
}

// Limits in virtual time.
const (
	// setUpTimeout bounds the wait until all gateways reach each other.
	setUpTimeout = 5 * time.Minute
	// settleTime lets the gateways agree on their preshared keys. The test begins at a multiple of settleTime.
	settleTime = 30 * time.Second
	// linger lets packets in flight arrive, and the timeouts of closed gateways expire. A bubble must not end earlier.
	linger = 2 * planet.MaxDelay
)

// Run starts a gateway for each site of a planet file, calls test when all gateways reach each other, and closes them
// after the cleanup functions of test. The timeline of the file begins with the call of test. Its last links stay in effect.
//
// A gateway has the name of its site and one IPv4 address. Gateways do not relay, so every packet takes the link of the file.
func Run(t *testing.T, file string, test func(*testing.T, *Planet)) {
	t.Helper()
	loaded, err := planet.Load(file)
	if err != nil {
		t.Fatal(err)
	}
	RunWith(t, Options{Planet: loaded}, test)
}

// RunWith is [Run] with options.
func RunWith(t *testing.T, o Options, test func(*testing.T, *Planet)) {
	t.Helper()
	if seed, set := seedFromEnvironment(t); set {
		o.Seed = seed
	}
	synctest.Test(t, func(t *testing.T) {
		p := newPlanet(t, o)
		p.begin()
		test(t, p)
	})
}

func newPlanet(t testing.TB, o Options) *Planet {
	if o.Planet == nil || len(o.Planet.Sites) == 0 {
		t.Fatal("meshtest: want a planet with at least one site")
	}
	var reduced []string
	if o.Planet, reduced = o.Planet.BetweenSites(); len(reduced) > 0 {
		t.Logf("meshtest: upload, download and links within a site are not emulated; the planet has them for %v", reduced)
	}
	p := &Planet{t: t, options: o, network: overlaytest.NewNetwork(overlaytest.Options{Seed: o.Seed}), sites: make(map[string]*site)}
	p.hosts = make(map[string][]netip.Addr)
	p.random = rand.New(rand.NewPCG(o.Seed, 0))
	t.Cleanup(p.logSeed)
	t.Cleanup(p.close)
	for i, name := range p.Sites() {
		p.sites[name] = &site{host: p.network.Host(overlaytest.Underlay(i)), store: new(overlay.MemStore)}
		p.hosts[name] = p.sites[name].host.Addrs()
	}

	// The joins must succeed even if the timeline begins with an outage.
	lossless := o.Planet.At(0)
	for pair, link := range lossless {
		lossless[pair] = planet.Link{Delay: link.Delay, MTU: link.MTU}
	}
	p.check(p.network.SetDistances(lossless, p.hosts))
	p.check(p.createMesh())
	p.check(p.awaitPeers())
	return p
}

// begin starts the timeline of the file.
func (p *Planet) begin() {
	time.Sleep(time.Until(time.Now().Truncate(settleTime).Add(2 * settleTime)))
	p.network.MakeRepeatable()
	ctx := p.t.Context()
	p.running.Go(func() { // ends with the test
		err := p.options.Planet.Play(ctx, 0, func(_ time.Duration, links planet.Table) error { return p.network.SetDistances(links, p.hosts) })
		if err != nil && ctx.Err() == nil {
			p.t.Errorf("meshtest: %v", err)
		}
	})
	synctest.Wait()
}

// createMesh creates the mesh at the first site, and joins the other sites.
func (p *Planet) createMesh() error {
	var issuer *overlay.Mesh
	for i, name := range p.Sites() {
		address := []netip.Prefix{netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 0, byte(i / 250), byte(i%250 + 1)}), 32)}
		var ticket string
		if issuer == nil {
			if _, err := overlay.Init(p.sites[name].store, overlay.InitRequest{Mesh: "test", Site: name, Gateway: name, Prefixes: address}); err != nil {
				return fmt.Errorf("site %s: %w", name, err)
			}
		} else {
			t, err := issuer.Ticket(overlay.TicketRequest{Site: name, Gateway: name, Prefixes: address})
			if err != nil {
				return fmt.Errorf("site %s: %w", name, err)
			}
			ticket = t.Text()
		}
		if g := p.start(name, ticket); issuer == nil {
			issuer = g.Mesh()
		}
	}
	return nil
}

// awaitPeers waits until each gateway has a route to all addresses of the others.
func (p *Planet) awaitPeers() error {
	ctx, cancel := context.WithTimeout(p.t.Context(), setUpTimeout)
	defer cancel()
	for _, from := range p.Sites() {
		for _, to := range p.Sites() {
			for _, addr := range p.Gateway(to).Addrs() {
				if err := p.Gateway(from).Mesh().WaitReachable(ctx, addr.String()); err != nil {
					return fmt.Errorf("%s does not reach %s: %w", from, to, err)
				}
			}
		}
	}
	return nil
}

// Sites returns the names of the sites, in the order of the file.
func (p *Planet) Sites() []string { return p.options.Planet.Names() }

// Gateway returns the running gateway of a site.
func (p *Planet) Gateway(site string) *meshnet.Gateway {
	p.t.Helper()
	g := p.site(site).gateway
	if g == nil {
		p.t.Fatalf("meshtest: the gateway of %s is stopped; call Start first", site)
	}
	return g
}

// Partition drops the packets between groups of sites, and replaces an earlier partition. The sites that are in no
// group form one more group.
func (p *Planet) Partition(groups ...[]string) {
	p.t.Helper()
	hosts := make([][]netip.Addr, len(groups))
	for i, group := range groups {
		for _, name := range group {
			hosts[i] = append(hosts[i], p.site(name).host.Addr())
		}
	}
	p.network.Partition(hosts...)
	p.probePeers()
}

// Heal ends the partition. The gateways reach each other again after a round trip.
func (p *Planet) Heal() {
	p.network.Heal()
	p.probePeers()
}

// probePeers makes the gateways notice a change after a fixed time. Their own probes have random intervals.
func (p *Planet) probePeers() {
	for _, s := range p.sites {
		if s.gateway != nil {
			s.inside.ProbePeers()
		}
	}
}

// Stop closes the gateway of a site like a program that exits, and returns the error of [meshnet.Gateway.Close].
func (p *Planet) Stop(site string) error {
	p.t.Helper()
	g := p.Gateway(site)
	p.sites[site].gateway = nil
	defer p.probePeers()
	return g.Close()
}

// Crash ends the gateway of a site like a power failure: its sockets return errors, and its peers receive nothing more.
func (p *Planet) Crash(site string) {
	p.t.Helper()
	g, s := p.Gateway(site), p.sites[site]
	s.host.Crash()
	s.gateway, s.store = nil, s.store.Clone()
	p.running.Go(func() { _ = g.Close() }) // it cannot deliver written data
	p.probePeers()
}

// Start starts a new gateway for a site after Stop or Crash, with the same keys and addresses. Listen on it again.
func (p *Planet) Start(site string) *meshnet.Gateway {
	p.t.Helper()
	if p.site(site).gateway != nil {
		p.t.Fatalf("meshtest: the gateway of %s is running; call Stop or Crash first", site)
	}
	defer p.probePeers()
	return p.start(site, "")
}

func (p *Planet) start(name, ticket string) *meshnet.Gateway {
	p.t.Helper()
	s := p.sites[name]
	c := overlay.Config{
		Store: s.store, Port: overlay.DefaultPort, ListenPacket: s.host.ListenPacket, LocalAddrs: s.host.Addrs,
		Relaying: overlay.Relaying{Off: true},
	}
	if p.options.Configure != nil {
		p.options.Configure(name, &c)
	}
	ctx := simhook.NewContext(p.t.Context(), &simhook.Hooks{Opened: func(i simhook.Inside) { s.inside = i }})
	g, err := meshnet.Start(ctx, meshnet.Config{Ticket: ticket, Overlay: c})
	if err != nil {
		p.t.Fatalf("meshtest: start the gateway of %s: %v", name, err)
	}
	s.gateway = g
	return g
}

func (p *Planet) site(name string) *site {
	p.t.Helper()
	if !slices.Contains(p.Sites(), name) {
		p.t.Fatalf("meshtest: the planet has no site %q; want one of %v", name, p.Sites())
	}
	return p.sites[name]
}

func (p *Planet) check(err error) {
	p.t.Helper()
	if err != nil {
		p.t.Fatalf("meshtest: %v", err)
	}
}

// close closes all gateways at once, so written data may stay undelivered.
func (p *Planet) close() {
	for name, s := range p.sites {
		if s.gateway == nil {
			continue
		}
		p.running.Go(func() {
			if err := s.gateway.Close(); err != nil && !errors.Is(err, overlay.ErrUndelivered) {
				p.t.Errorf("meshtest: close the gateway of %s: %v", name, err)
			}
		})
	}
	p.running.Wait()
	time.Sleep(linger)
}

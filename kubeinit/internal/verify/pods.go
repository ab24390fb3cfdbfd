package verify

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/smoketest"
)

// podCheck checks that full-size packets pass between the pods of nodes: from the bridge of
// each to the bridge of others and back, through both gateways.
type podCheck struct {
	api     *kube.Client
	inv     *inventory.Inventory
	hosts   map[string]host.Host
	program func(host string) string // kubeinit on the nodes
	bridges map[string]netip.Addr
	mtu     int
	random  io.Reader
}

// echoWait limits the exchange. Most of it allows for nodes that start late or are slow; a
// working network needs a second.
const echoWait = 10 * time.Second

// podCheck returns nil if there is no pod network of ours, or one node only.
func (b *checker) podCheck() *podCheck {
	if b.cfg.Inventory.Cluster.CNI.Mode != inventory.CNIRoutes || len(b.cfg.Inventory.Nodes()) < 2 {
		return nil
	}
	p := &podCheck{
		api: b.cfg.API, inv: b.cfg.Inventory, hosts: b.cfg.Hosts, program: b.cfg.Program,
		mtu: b.cfg.Decisions.MTU, random: rand.Reader,
	}
	return p.between(b.cfg.Decisions.NodeRanges)
}

// between returns the same check for other node ranges.
func (p *podCheck) between(ranges map[string]netip.Prefix) *podCheck {
	out := *p
	out.bridges = make(map[string]netip.Addr, len(ranges))
	for name, r := range ranges {
		out.bridges[name] = r.Masked().Addr().Next() // the plugin host-local gives the first one to the bridge
	}
	return &out
}

func (p *podCheck) run(ctx context.Context, _ host.Host) error {
	if _, err := p.api.Plane(ctx); err != nil {
		return fmt.Errorf("pod network: %w", err)
	}
	key := make([]byte, 32)
	if _, err := io.ReadFull(p.random, key); err != nil {
		return err
	}
	nodes := p.inv.Nodes()
	partners := partners(p.inv)
	errs := make([]error, len(nodes))
	var wg sync.WaitGroup
	for i, n := range nodes {
		e := &smoketest.Echo{Own: p.bridges[n.Name], Size: p.mtu, Key: key, Wait: echoWait}
		for _, name := range partners[n.Name] {
			e.Peers = append(e.Peers, smoketest.Peer{Name: name, Addr: p.bridges[name]})
		}
		wg.Go(func() { errs[i] = p.exchange(ctx, n, e) })
	}
	wg.Wait()
	return errors.Join(errs...)
}

// exchange has a node exchange packets with its partners.
func (p *podCheck) exchange(ctx context.Context, n *inventory.Host, e *smoketest.Echo) error {
	faults, err := runSmokeTest(ctx, p.hosts[n.Name], p.program(n.Name), smoketest.Request{Echo: e})
	errs := []error{err}
	for _, f := range faults {
		text := "pod traffic"
		if f.Peer != "" {
			text += " to " + f.Peer
		}
		errs = append(errs, cli.Hint(fmt.Errorf("node %s: %s: %s", n.Name, text, f.Text), p.hint(n.Name, f.Peer)))
	}
	return errors.Join(errs...)
}

// hint names the commands that show the routes of both sites.
func (p *podCheck) hint(names ...string) string {
	var gateways []string
	for _, name := range names {
		h := p.inv.Host(name)
		if h == nil {
			continue
		}
		site := p.inv.Site(h.Site)
		for _, g := range site.Gateways {
			if !slices.Contains(gateways, g) && (site.Mesh != inventory.MeshNode || g == name) {
				gateways = append(gateways, g)
			}
		}
	}
	hint := "/etc/kubeinit/podnet check on both nodes"
	if len(gateways) > 0 {
		hint += "; meshd routeset list on " + strings.Join(gateways, " and ")
	}
	return hint
}

// partners returns the peers of each node. The first nodes of all sites form a full mesh;
// every other node pairs with the first node of the next site, which tests its own gateway's
// route to it. With one site, all pair with its first node.
func partners(inv *inventory.Inventory) map[string][]string {
	var firsts []*inventory.Host
	for _, h := range inv.Nodes() {
		if !slices.ContainsFunc(firsts, func(f *inventory.Host) bool { return f.Site == h.Site }) {
			firsts = append(firsts, h)
		}
	}
	out := map[string][]string{}
	pair := func(a, b *inventory.Host) {
		out[a.Name] = append(out[a.Name], b.Name)
		out[b.Name] = append(out[b.Name], a.Name)
	}
	for i, f := range firsts {
		for _, g := range firsts[i+1:] {
			pair(f, g)
		}
	}
	for _, h := range inv.Nodes() {
		at := slices.IndexFunc(firsts, func(f *inventory.Host) bool { return f.Site == h.Site })
		if firsts[at] != h {
			pair(h, firsts[(at+1)%len(firsts)])
		}
	}
	return out
}

package verify

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/firewall"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/probe"
)

// podCheck checks that full-size packets pass between the pod ranges of nodes. An agent on each node sends echo requests
// from the address of the node's pod bridge to the bridges of other nodes. Between sites, the packets cross both gateways.
type podCheck struct {
	api     *kube.Client
	inv     *inventory.Inventory
	hosts   map[string]host.Host
	program func(host string) string // the path of kubeinit on a node
	bridges map[string]netip.Addr    // the address of each node's pod bridge, by node name
	mtu     int                      // the pod MTU, which is the size of the test packets
}

// A path works if one of podProbes packets is answered. podTimeout limits each request to an agent.
const (
	podProbes   = 40
	podInterval = 200 * time.Millisecond
	podTimeout  = time.Minute
)

// podCheck returns the check of the pod network. It returns nil if kubeinit does not set up the pod network, or if the
// cluster has only one node.
func (b *checker) podCheck() *podCheck {
	if b.cfg.Inventory.Cluster.CNI.Mode != inventory.CNIRoutes || len(b.cfg.Inventory.Nodes()) < 2 {
		return nil
	}
	p := &podCheck{
		api: b.cfg.API, inv: b.cfg.Inventory, hosts: b.cfg.Hosts, program: b.cfg.Program,
		mtu: b.cfg.Decisions.MTU,
	}
	return p.withRanges(b.cfg.Decisions.NodeRanges)
}

// withRanges returns a copy of the check that tests the given pod ranges, by node name.
func (p *podCheck) withRanges(ranges map[string]netip.Prefix) *podCheck {
	out := *p
	out.bridges = make(map[string]netip.Addr, len(ranges))
	for name, r := range ranges {
		out.bridges[name] = r.Masked().Addr().Next() // The plug-in host-local gives the first address to the bridge.
	}
	return &out
}

// run tests all paths. It repeats the test if the agents of another run of kubeinit hold the probe port.
func (p *podCheck) run(ctx context.Context, _ host.Host) error {
	if _, err := p.api.ReadyControlPlane(ctx); err != nil {
		return fmt.Errorf("pod network: %w", err)
	}
	var err error
	probe.RetryCollisions(ctx, func() bool {
		err = p.testPaths(ctx)
		return err != nil && probe.PortInUse(err.Error())
	})
	return err
}

// testPaths tests the path from each node to its partners (see partners), in three rounds. First each node starts an
// agent. Then each agent learns the addresses and keys of the other agents. Last, the agents send their echo requests.
func (p *podCheck) testPaths(ctx context.Context) error {
	nodes := p.inv.Nodes()
	agents := probe.NewGroup(len(nodes), podTimeout)
	defer agents.Close()
	// A node whose agent fails is an error of its own, and the paths between the other nodes are still tested.
	errs := make([]error, len(nodes))
	// eachNode runs f in parallel for the nodes that have not failed yet, and waits for all calls.
	eachNode := func(f func(i int, name string) error) {
		var wg sync.WaitGroup
		for i, n := range nodes {
			if errs[i] == nil {
				wg.Go(func() { errs[i] = f(i, n.Name) })
			}
		}
		wg.Wait()
	}
	eachNode(func(i int, name string) error {
		setup := probe.Setup{Self: uint16(i), Addr: p.bridges[name], ProbePort: firewall.ProbePort, Pods: true}
		_, err := agents.Start(ctx, p.hosts[name], agentArgs(p.program(name)), setup.Addr, setup)
		return p.explain(err, name)
	})
	eachNode(func(i int, name string) error { return p.explain(agents.Introduce(ctx, i), name) })
	partners := partners(p.inv)
	eachNode(func(from int, name string) error {
		paths := make([]error, len(nodes))
		var wg sync.WaitGroup
		for to, peer := range nodes {
			if agents.Started(to) && slices.Contains(partners[name], peer.Name) {
				wg.Go(func() {
					err := p.echo(ctx, agents, from, to, p.bridges[name], p.bridges[peer.Name])
					paths[to] = p.explain(err, name, peer.Name)
				})
			}
		}
		wg.Wait()
		return errors.Join(paths...)
	})
	return errors.Join(errs...)
}

// echo tests one path with full-size requests and replies, and describes how the path fails. from and to are the indexes
// of the agents. The path works if a request is answered and has reached the peer with its source address unchanged.
func (p *podCheck) echo(ctx context.Context, agents *probe.Group, from, to int, source, destination netip.Addr) error {
	// First ends the job at the first answer. Linger is how long the agent waits for an answer after its last request.
	job := probe.EchoJob{
		Peer: uint16(to), Run: uint64(to), Size: uint16(p.mtu), First: true, Probes: podProbes, Interval: int64(podInterval), Linger: int64(time.Second),
	}
	fail := func(format string, args ...any) error {
		return fmt.Errorf("from %s to %s: %s", source, destination, fmt.Sprintf(format, args...))
	}
	e, err := agents.Echo(ctx, from, job)
	switch {
	case err != nil:
		return err
	case e.Answered > 0 && e.SeenAs == source:
		return nil
	case e.Answered == 0 && e.SendError != "":
		return fail("a packet of %d bytes cannot be sent: %s", p.mtu, e.SendError)
	case e.Answered == 0 && !e.Cold: // Cold means that the short packets before the test got no answer either.
		return fail("short packets are answered, and none of %d bytes", p.mtu)
	}
	// What the peer has received shows whether the requests are lost, the requests are translated, or the replies are lost.
	count, err := agents.Count(ctx, from, job, e)
	switch {
	case err != nil:
		return err
	case count.Received == 0:
		return fail("no packet reaches the peer")
	case count.From != source:
		return fail("a NAT changes the source address to %s", count.From)
	}
	return fail("packets reach the peer, but no reply arrives")
}

// explain adds the names of a node and, if there is one, of its peer to an error, which may be nil.
func (p *podCheck) explain(err error, names ...string) error {
	if err == nil {
		return nil
	}
	what := strings.Join(append([]string{"pod traffic"}, names[1:]...), " to ")
	return cli.Hint(fmt.Errorf("node %s: %s: %w", names[0], what, err), p.hint(names...))
}

// hint returns the commands that show the routes on the named nodes and on the gateways of their sites.
func (p *podCheck) hint(names ...string) string {
	var gateways []string
	for _, name := range names {
		site := p.inv.Site(p.inv.Host(name).Site)
		for _, g := range site.Gateways {
			servesNode := site.Mesh != inventory.MeshNode || g == name // With MeshNode, each host is its own gateway.
			if servesNode && !slices.Contains(gateways, g) {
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

// partners returns, by node name, the nodes to which each node tests its path. Not every pair of nodes is tested:
//
//   - The first nodes of all sites form a full mesh, which tests the path between each pair of sites.
//   - Every other node pairs with the first node of the next site, which tests the route from the node's own gateway to
//     the node. With a single site, all nodes pair with the first node.
func partners(inv *inventory.Inventory) map[string][]string {
	var firsts []*inventory.Host // the first node of each site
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

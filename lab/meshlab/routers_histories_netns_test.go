//go:build integration && routing

package meshlab_test

import (
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

var histories = flag.Int("histories", 30, "the number of migrations in TestRoutersMigrateAndRollBack")

// maxPlannedGap is the longest interruption that a step of the guide may cause.
const maxPlannedGap = 3 * time.Second

// history is one migration by docs/migrate-routers.md. A step starts meshd at one site, and the step after the last site
// moves the traffic to the mesh.
type history struct {
	ospf, tls bool
	sites     map[int]placement
	order     []int // the sites that get a gateway before the rollback
	toMesh    bool  // the traffic moves to the mesh before the rollback
	line      []int // the two sites whose line fails
	cutAfter  int   // the index of the step after which the line fails
}

func drawHistory(seed int) history {
	random := rand.New(rand.NewPCG(uint64(seed), 0))
	h := history{ospf: seed%2 == 1, tls: seed/2%2 == 1, sites: make(map[int]placement)}
	for _, index := range random.Perm(len(routerNumbers)) {
		h.order = append(h.order, index+1)
		h.sites[index+1] = []placement{onRouter, besideRouter, inPlace, inPlace}[random.IntN(4)]
	}
	steps := min(1+random.IntN(6), len(h.order)+1) // half of the histories take all steps
	h.toMesh = steps > len(h.order)
	h.order = h.order[:min(steps, len(h.order))]
	h.line = otherRouters(1 + random.IntN(len(routerNumbers)))
	h.cutAfter = random.IntN(steps)
	return h
}

// migration runs a history, and has its results.
type migration struct {
	*routers
	history
	plain, plainCut map[string]string // the flows of OpenVPN, with all lines and without history.line

	passed               bool
	alike, tried, leaked int
	gap                  time.Duration
}

// TestRoutersMigrateAndRollBack follows docs/migrate-routers.md, and compares the flows after each step with those of OpenVPN.
func TestRoutersMigrateAndRollBack(t *testing.T) {
	all := make([]migration, *histories)
	t.Run("seed", func(t *testing.T) {
		for seed := range all {
			t.Run(fmt.Sprint(seed), func(t *testing.T) {
				t.Parallel()
				m := &all[seed]
				m.history = drawHistory(seed)
				t.Logf("%+v", m.history)
				m.routers = newRouters(t, netlab.IPv4, m.sites)
				m.startOpenVPN()
				m.migrate()
				m.rollBack()
				m.passed = !t.Failed()
			})
		}
	})
	var sum migration
	passed := 0
	for _, m := range all {
		if m.passed {
			passed++
		}
		sum.alike += m.alike
		sum.tried += m.tried
		sum.leaked += m.leaked
		sum.gap = max(sum.gap, m.gap)
	}
	fmt.Printf("routers: histories %d/%d, flows alike %d/%d, in clear %d, longest gap %.1f s\n",
		passed, len(all), sum.alike, sum.tried, sum.leaked, sum.gap.Seconds())
}

// TestRoutersKeepOSPFWhileZebraIsBusy lets zebra read of the new interfaces and of their addresses at the same time.
// Before FRR 9.1, one thread reads each kind of message, and zebra drops the address of an interface that it does not know yet.
func TestRoutersKeepOSPFWhileZebraIsBusy(t *testing.T) {
	t.Parallel()
	m := migration{routers: newRouters(t, netlab.IPv4, allInPlace), history: history{ospf: true, sites: allInPlace}}
	m.startTunnels()
	m.join(1)
	for _, step := range []func(int){m.start, m.stop} {
		m.withPins(1, func(n int) {
			m.must(m.zebra[n].Signal(syscall.SIGSTOP))
			defer func() { m.must(m.zebra[n].Signal(syscall.SIGCONT)) }()
			m.shell(n, "for i in $(seq 200); do for op in add del; do echo route $op blackhole 198.18.0.1; done; done | ip -batch -")
			step(n)
			m.awaitAddresses(n)
		})
	}
}

// startOpenVPN sets the routers up as they are before the migration, and records their flows.
func (m *migration) startOpenVPN() {
	m.startTunnels()
	// Of the six pairs of hosts, each has the open port, half have the closed port, and half have the translated port.
	m.plain = m.awaitCount(12)
	m.cutLine(m.line[0], m.line[1], m.recordCut)
	m.awaitTunnels()
	m.awaitFlows(m.plain)
}

func (m *migration) startTunnels() {
	for _, n := range routerNumbers {
		for _, peer := range otherRouters(n) {
			options := staticKeyOptions(n, peer)
			if m.tls {
				options = tlsOptions(n, map[bool]string{true: "tls-server", false: "tls-client"}[n < peer])
			}
			m.writeTunnel(n, peer, options)
		}
		m.follow(n, "Stop meshd", "r1$")
		m.startRouting(n)
		m.follow(n, "1.", "")
	}
	m.awaitTunnels()
}

func (m *migration) startRouting(n int) {
	if !m.ospf {
		m.startFRR(n)
		m.follow(n, "Return", "'ip route")
		return
	}
	m.startFRR(n, "ospfd")
	lines := []string{"router ospf", fmt.Sprintf("ospf router-id 0.0.0.%d", n), "interface eth1", "ip ospf area 0", "ip ospf passive"}
	for _, peer := range otherRouters(n) { // The default of 40 s would only make each failed line last longer.
		lines = append(lines, fmt.Sprintf("interface vtun%d", peer), "ip ospf hello-interval 2", "ip ospf dead-interval 8")
	}
	m.configure(n, lines...)
	m.follow(n, "Return", "ip ospf")
}

// recordCut records the flows of OpenVPN without the line. OSPF finds a detour, and static routes lose two pairs of hosts.
// The rules name the tunnels, so the other ports can differ on a detour.
func (m *migration) recordCut() {
	want := 4
	if m.ospf {
		want = 6
	}
	testwait.Until(m.t, func() error {
		before := m.plainCut
		m.plainCut, _ = m.flows()
		open := slices.DeleteFunc(slices.Collect(maps.Keys(m.plainCut)), func(flow string) bool {
			return !strings.HasSuffix(flow, fmt.Sprintf(":%d", openPort))
		})
		if len(open) != want || !maps.Equal(before, m.plainCut) {
			return fmt.Errorf("got %v, want a steady state in which %d pairs have the open port", m.plainCut, want)
		}
		return nil
	})
}

func (m *migration) migrate() {
	for i, n := range m.order {
		m.join(n)
		m.planned(fmt.Sprintf("start at site %d", n), func() { m.withPins(n, m.start) })
		if i == m.cutAfter {
			m.failLine(m.plainCut)
			m.awaitTunnels()
			m.compare(m.plain, m.plainCut)
		}
	}
	if !m.toMesh {
		return
	}
	for _, n := range routerNumbers {
		mustPrint(m.t, m.Lab, m.gateway(n), "2 of 2 other gateways up", m.Program()+" health")
	}
	m.planned("to the mesh", func() {
		m.besideEachRouter("5.", "125")
		if m.ospf {
			m.onEachRouter("Pin", "'ip route")
			m.onEachRouter("5.", "ip ospf")
		}
		m.onEachRouter("5.", "no ip route")
		m.awaitRoutes("ip route get 192.168.{N}.2 | grep -c vtun", "0")
	})
	if m.cutAfter == len(m.order) {
		m.failLine(m.plain) // The third gateway relays, so no flow changes.
		m.compare(m.plain, nil)
	}
}

func (m *migration) rollBack() {
	if m.toMesh {
		m.planned("back to the tunnels", func() {
			m.onEachRouter("Return", "'ip route")
			if m.ospf {
				m.onEachRouter("Return", "ip ospf")
				m.unpin()
			}
			m.besideEachRouter("Return", "125")
			m.awaitTunnels()
		})
	}
	for _, n := range slices.Backward(m.order) {
		m.planned(fmt.Sprintf("stop at site %d", n), func() { m.withPins(n, m.stop) })
	}
}

// withPins starts or stops meshd at site n, and pins the routes of OSPF if the interfaces go away meanwhile.
func (m *migration) withPins(n int, step func(n int)) {
	needsPins := m.ospf && m.sites[n] == inPlace
	if needsPins {
		m.onEachRouter("Pin", "'ip route")
	}
	step(n)
	if m.sites[n] == inPlace {
		m.repeatAddresses(n)
	}
	if needsPins {
		m.unpin()
	}
	m.awaitTunnels()
}

func (m *migration) unpin() {
	m.awaitOSPF()
	m.onEachRouter("Pin", "no ip route")
}

func (m *migration) besideEachRouter(heading, text string) {
	for _, n := range routerNumbers {
		if m.sites[n] == besideRouter {
			m.follow(n, heading, text)
		}
	}
}

func (m *migration) failLine(want map[string]string) {
	m.cutLine(m.line[0], m.line[1], func() { m.compare(want, m.plain) })
}

// planned measures the gap that a step causes between any two sites, and compares the flows afterwards.
func (m *migration) planned(name string, step func()) {
	began := time.Now()
	var pulses []*netlab.Pulse
	defer func() {
		var gap time.Duration
		for _, p := range pulses {
			gap = max(gap, p.Stop().Gap)
		}
		m.gap = max(m.gap, gap)
		m.t.Logf("%s, from %s: gap %.1f s", name, began.Format(time.TimeOnly), gap.Seconds())
		if gap > maxPlannedGap {
			m.t.Errorf("%s: the gap is above the budget of %v", name, maxPlannedGap)
		}
	}()
	for _, n := range routerNumbers {
		ends := otherRouters(n)
		p, err := m.World().StartPulse(m.t.Context(), fmt.Sprintf("h%d", ends[0]), fmt.Sprintf("h%d", ends[1]), 50*time.Millisecond)
		m.must(err)
		m.must(p.Await(testwait.Context(m.t)))
		pulses = append(pulses, p)
	}
	step()
	m.compare(m.plain, nil)
}

// compare waits until exactly the flows of want pass, and checks that no packet has left in clear. Meanwhile the flows of
// before may still pass, and any other flow fails at once.
func (m *migration) compare(want, before map[string]string) {
	m.t.Helper()
	var got map[string]string
	var tried int
	defer func() { // also counts the last matrix of a history that fails
		differing := maps.Clone(want)
		maps.Copy(differing, got)
		maps.DeleteFunc(differing, func(flow, _ string) bool { return got[flow] == want[flow] })
		m.tried += tried
		m.alike += tried - len(differing)
	}()
	testwait.Until(m.t, func() error {
		got, tried = m.flows()
		for flow, source := range got {
			if want[flow] != source && before[flow] != source {
				m.t.Fatalf("%s passes from %s, unlike with OpenVPN", flow, source)
			}
		}
		return compareFlows(want, got)
	})
	for _, n := range routerNumbers {
		packets, err := m.ResetCounter(m.t.Context(), routerName(n), "ip site clear")
		m.must(err)
		m.leaked += packets
		if packets > 0 {
			flows := mustRun(m.t, m.Lab, routerName(n), "nft", "list set ip site leaks")
			m.t.Errorf("%d packets have left router %d in clear:\n%s", packets, n, flows)
		}
	}
}

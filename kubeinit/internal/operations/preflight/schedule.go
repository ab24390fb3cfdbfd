package preflight

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/firewall"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/probe"
)

// hostPair holds the indexes of two hosts, with a < b.
type hostPair struct{ a, b int }

// roundRobin returns all pairs of n hosts, ordered in rounds in which no host occurs twice. Pairs that are adjacent in the
// result can therefore be measured at the same time. This is the circle method of tournaments: the last host stays fixed, and
// the other hosts sit on a circle. In each round, one host of the circle meets the fixed host, and the two hosts that are k
// places to its left and right meet each other.
func roundRobin(n int) []hostPair {
	even := n + n%2 // if n is odd, the extra index stands for a round without a partner
	var all []hostPair
	for round := range max(even-1, 0) {
		for k := range even / 2 {
			a, b := (round+k)%(even-1), (round-k+even-1)%(even-1)
			if k == 0 {
				b = even - 1
			}
			if a < n && b < n {
				all = append(all, hostPair{min(a, b), max(a, b)})
			}
		}
	}
	return all
}

// measurePairs measures all pairs of nodes and load balancers, and puts the results into the report. A host takes part in at
// most PerHost measurements at a time.
func (c *coordinator) measurePairs(ctx context.Context) {
	var members []int // the inventory indexes of the nodes and load balancers
	for i := range c.inv.Hosts {
		if c.inv.Hosts[i].InCluster() {
			members = append(members, i)
		}
	}
	pending := roundRobin(len(members))
	for k, p := range pending {
		pending[k] = hostPair{members[p.a], members[p.b]}
	}
	all := len(pending)
	done := make(chan hostPair)
	busy := make([]int, len(c.inv.Hosts)) // the number of running measurements of each host
	var mu sync.Mutex                     // guards pairs
	var pairs []Pair
	running, finished := 0, 0
	start := func(p hostPair) {
		busy[p.a]++
		busy[p.b]++
		running++
		go func() { // ends within the timeout of measure
			out, back := c.measure(ctx, p)
			mu.Lock()
			pairs = append(pairs, out, back)
			mu.Unlock()
			done <- p
		}()
	}
	for running > 0 || len(pending) > 0 {
		// Start every pending pair whose hosts both have capacity, and then wait for one measurement to end.
		pending = slices.DeleteFunc(pending, func(p hostPair) (started bool) {
			if busy[p.a] >= c.options.PerHost || busy[p.b] >= c.options.PerHost {
				return false
			}
			start(p)
			return true
		})
		p := <-done
		running--
		finished++
		busy[p.a]--
		busy[p.b]--
		if c.options.Progress != nil {
			c.options.Progress(finished, all)
		}
	}
	place := make(map[string]int, len(c.inv.Hosts))
	for i, h := range c.inv.Hosts {
		place[h.Name] = i
	}
	slices.SortFunc(pairs, func(p, q Pair) int {
		return cmp.Or(place[p.From]-place[q.From], place[p.To]-place[q.To])
	})
	c.report.Pairs = pairs
}

// measurement is a pair that is being measured. out is from a to b, and back from b to a.
type measurement struct {
	coordinator *coordinator
	a, b        int    // the indexes of the hosts
	run         uint64 // the ID by which the agents tell the probes of this pair from others
	out, back   Pair
	echo        *probe.EchoResult // the result of the probes from a to b; nil if they failed
	mu          sync.Mutex        // guards errs
	errs        map[*Pair][]error // keyed by &out and &back
}

// measure measures both directions of a pair, within Options.Timeout. The TCP connections and the UDP probes run at the same
// time. If a probe was answered, the search for the path MTU follows, with a timeout that depends on the RTT.
func (c *coordinator) measure(ctx context.Context, p hostPair) (out, back Pair) {
	a, b := &c.inv.Hosts[p.a], &c.inv.Hosts[p.b]
	m := &measurement{
		coordinator: c, a: p.a, b: p.b, run: uint64(p.a)<<32 | uint64(p.b),
		out: Pair{From: a.Name, To: b.Name, Hops: -1}, back: Pair{From: b.Name, To: a.Name, Hops: -1}, errs: make(map[*Pair][]error),
	}
	for _, i := range []int{p.a, p.b} {
		if !c.agents.Started(i) || c.report.Hosts[i].AgentError != "" {
			m.out.Error = fmt.Sprintf("no agent runs on %s", c.inv.Hosts[i].Name)
			m.back.Error = m.out.Error
			return m.out, m.back
		}
	}
	ctx, cancel := context.WithTimeout(ctx, c.options.Timeout)
	defer cancel()
	var wg sync.WaitGroup
	wg.Go(func() { m.connect(ctx, &m.out, p.a, p.b) })
	wg.Go(func() { m.connect(ctx, &m.back, p.b, p.a) })
	wg.Go(func() { m.probe(ctx) })
	wg.Wait()
	if m.echo != nil && m.echo.Answered > 0 {
		// An MTU probe counts as lost after three RTTs, but after no less than minSizeWait and no more than five seconds.
		wait := min(max(3*time.Duration(m.echo.RTTs.P99), minSizeWait), 5*time.Second)
		wg.Go(func() { m.measureMTU(ctx, &m.out, p.a, p.b, wait) })
		wg.Go(func() { m.measureMTU(ctx, &m.back, p.b, p.a, wait) })
		wg.Wait()
	}
	for pair, errs := range m.errs {
		pair.Error = errors.Join(errs...).Error()
	}
	return m.out, m.back
}

// minSizeWait is the minimum timeout of an MTU probe, which allows for a busy host. An ICMP error from a router
// ends the wait early.
const minSizeWait = 400 * time.Millisecond

// fail records an error for the direction p. on is the index of the host on which the error occurred.
func (m *measurement) fail(p *Pair, on int, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.errs[p] = append(m.errs[p], fmt.Errorf("%s: %w", m.coordinator.inv.Hosts[on].Name, err))
}

// connect tries the TCP ports on the target host (to) that the source host (from) needs, and records the results in p.
// If the target's agent listens on a port, that agent must also authenticate itself (Hello), which exposes a proxy or another
// machine with the same address. If a service holds the port, only the connection is tested.
func (m *measurement) connect(ctx context.Context, p *Pair, from, to int) {
	c := m.coordinator
	job := probe.ConnectJob{Peer: uint16(to), Wait: int64(c.options.ConnectWait)}
	target := c.report.Hosts[to].Agent
	for _, port := range firewall.DialPorts(c.inv, &c.inv.Hosts[from], &c.inv.Hosts[to]) {
		switch {
		case slices.Contains(target.Listening, port):
			job.Hello = append(job.Hello, port)
			job.Ports = append(job.Ports, port)
		case slices.Contains(target.Busy, port):
			job.Ports = append(job.Ports, port)
		}
	}
	if len(job.Ports) == 0 {
		return
	}
	checks, err := c.agents.Connect(ctx, from, job)
	if err != nil {
		m.fail(p, from, err)
	}
	for _, check := range checks {
		if check.State == probe.PortRefused && !check.Agent { // a service, and not the agent, held the port
			p.Ports = append(p.Ports, m.confirmRefusal(ctx, p, from, to, check.Port)...)
		} else {
			p.Ports = append(p.Ports, check)
		}
	}
}

// confirmRefusal repeats a connection that a service's port has refused. The service may have stopped since the agent found
// the port in use, so the result counts only if the service listens before and after the attempt. Otherwise the result is nil.
func (m *measurement) confirmRefusal(ctx context.Context, p *Pair, from, to int, port uint16) []probe.PortCheck {
	c := m.coordinator
	listens := func() bool {
		ok, err := kube.Listens(ctx, c.hosts[c.inv.Hosts[to].Name], int(port))
		if !ok {
			m.fail(p, to, cmp.Or(err, fmt.Errorf("the service on TCP port %d stopped during the check", port)))
		}
		return ok
	}
	if !listens() {
		return nil
	}
	checks, err := c.agents.Connect(ctx, from, probe.ConnectJob{Peer: uint16(to), Ports: []uint16{port}, Wait: int64(c.options.ConnectWait)})
	if err != nil {
		m.fail(p, from, err)
	}
	if err != nil || !listens() {
		return nil
	}
	return checks
}

// secondRun is set in the run ID of probes that replace the first attempt, so that the agents count them separately.
const secondRun = 1 << 61

// probe measures the RTT with datagrams from a that b echoes, and then asks b how many datagrams arrived. The two counts give
// the loss in each direction.
func (m *measurement) probe(ctx context.Context) {
	c := m.coordinator
	job := c.echoJob(m.b, m.run, c.options.Probes, c.options.Linger)
	e, err := c.agents.Echo(ctx, m.a, job)
	// Cold says that the warm-up datagrams got no answer. If later probes did, the path came up during the run, and the probes
	// are repeated. Each lost ARP request costs a second, in which datagrams are queued or dropped (retrans_time_ms and
	// unres_qlen in arp(7)). That must not count as latency or loss.
	if err == nil && e.Cold && e.Answered > 0 {
		job.Run |= secondRun
		e, err = c.agents.Echo(ctx, m.a, job)
	}
	if err != nil {
		m.fail(&m.out, m.a, err)
		m.fail(&m.back, m.a, err)
		return
	}
	m.echo = e
	m.fillRoundTrip()
	count, err := c.agents.Count(ctx, m.a, job, e)
	if err != nil {
		m.fail(&m.out, m.b, err)
		m.fail(&m.back, m.b, err)
		return
	}
	m.out.Sent, m.out.Received, m.out.Reordered = e.Sent, count.Received, count.Reordered
	// b has sent one answer for each datagram that it has received.
	m.back.Sent, m.back.Received, m.back.Reordered = count.Received, e.Answered, e.Reordered
	if count.From.IsValid() {
		m.out.SeenAs = canonical(count.From)
	}
	if count.Received == 0 {
		m.probeBack(ctx)
	}
}

// backProbes is enough to tell whether a direction is open at all.
const backProbes = 20

// backRun is set in the run ID of the probes of probeBack.
const backRun = 1 << 63

// probeBack probes from b to a. It is needed if no datagram of a has reached b, because b has then sent no answers.
func (m *measurement) probeBack(ctx context.Context) {
	c := m.coordinator
	job := c.echoJob(m.a, m.run|backRun, min(backProbes, c.options.Probes), min(c.options.Linger, 500*time.Millisecond))
	e, err := c.agents.Echo(ctx, m.b, job)
	if err != nil {
		m.fail(&m.back, m.b, err)
		return
	}
	m.back.SendError = short(e.SendError)
	count, err := c.agents.Count(ctx, m.b, job, e)
	if err != nil {
		m.fail(&m.back, m.a, err)
		return
	}
	m.back.Sent, m.back.Received, m.back.Reordered = e.Sent, count.Received, count.Reordered
	if count.From.IsValid() {
		m.back.SeenAs = canonical(count.From)
	}
}

func (c *coordinator) echoJob(to int, run uint64, probes int, linger time.Duration) probe.EchoJob {
	return probe.EchoJob{Peer: uint16(to), Run: run, Probes: probes, Interval: int64(c.options.Interval), Linger: int64(linger)}
}

// fillRoundTrip copies from m.echo into both directions the RTTs, the hop counts, the source addresses and the clock offset.
func (m *measurement) fillRoundTrip() {
	e := m.echo
	m.out.SendError = short(e.SendError)
	m.out.Answered, m.back.Answered = e.Answered, e.Answered
	if e.Answered == 0 {
		return
	}
	q := e.RTTs
	rtt := RTT{time.Duration(q.Min), time.Duration(q.P50), time.Duration(q.P90), time.Duration(q.P99), time.Duration(q.Max)}
	backRTT := rtt // a copy, so that the two directions share no pointer
	m.out.RTT, m.back.RTT = &rtt, &backRTT
	m.out.Hops, m.back.Hops = e.HopsOut, e.HopsBack
	m.out.SeenAs, m.back.SeenAs = canonical(e.SeenAs), canonical(e.AnsweredBy)
	a, b := m.coordinator.report.Hosts[m.a].Agent, m.coordinator.report.Hosts[m.b].Agent
	if a.ClockError == "" && b.ClockError == "" {
		// The probes compare the kernels' clocks. The report compares what the date commands of the hosts show.
		offset := time.Duration(e.OffsetNanos) + b.ahead - a.ahead
		opposite := -offset
		m.out.Offset, m.back.Offset = &offset, &opposite
		m.out.OffsetError, m.back.OffsetError = time.Duration(e.OffsetErrorNanos), time.Duration(e.OffsetErrorNanos)
	}
}

// canonical returns an address without IPv4 mapping and without a zone, as the inventory has it.
func canonical(a netip.Addr) netip.Addr { return a.Unmap().WithZone("") }

// measureMTU searches for the path MTU of one direction. wait is the timeout of each probe.
func (m *measurement) measureMTU(ctx context.Context, p *Pair, from, to int, wait time.Duration) {
	got, err := m.coordinator.agents.Size(ctx, from, probe.SizeJob{Peer: uint16(to), Run: m.run, Wait: int64(wait)})
	if err != nil {
		m.fail(p, from, err)
		return
	}
	p.MTU, p.Assumed, p.Link = got.MTU, got.Assumed, got.Link
}

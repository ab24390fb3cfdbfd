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

// hostPair is two hosts, by index, a < b.
type hostPair struct{ a, b int }

// roundRobin returns all pairs of n hosts, ordered in rounds in which no host occurs twice (the circle method).
func roundRobin(n int) []hostPair {
	even := n + n%2 // with a bye where n is odd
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

// measurePairs measures all couples of hosts, at most PerHost at once on each,
// and puts the outcome into the report.
func (c *coordinator) measurePairs(ctx context.Context) {
	var members []int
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
	busy := make([]int, len(c.inv.Hosts))
	var mu sync.Mutex // guards pairs
	var pairs []Pair
	running, finished := 0, 0
	for running > 0 || len(pending) > 0 {
		pending = slices.DeleteFunc(pending, func(p hostPair) bool {
			if busy[p.a] >= c.options.PerHost || busy[p.b] >= c.options.PerHost {
				return false
			}
			busy[p.a]++
			busy[p.b]++
			running++
			go func() { // ends within the limits of measure
				out, back := c.measure(ctx, p)
				mu.Lock()
				pairs = append(pairs, out, back)
				mu.Unlock()
				done <- p
			}()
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
	c         *coordinator
	a, b      int
	run       uint64
	out, back Pair
	echo      *probe.EchoResult
	mu        sync.Mutex // guards errs
	errs      map[*Pair][]error
}

// measure measures both directions. It takes no longer than the limit for a pair.
func (c *coordinator) measure(ctx context.Context, p hostPair) (out, back Pair) {
	a, b := &c.inv.Hosts[p.a], &c.inv.Hosts[p.b]
	m := &measurement{
		c: c, a: p.a, b: p.b, run: uint64(p.a)<<32 | uint64(p.b),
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
		wait := min(max(3*time.Duration(m.echo.RTTs.P99), minSizeWait), 5*time.Second)
		wg.Go(func() { m.size(ctx, &m.out, p.a, p.b, wait) })
		wg.Go(func() { m.size(ctx, &m.back, p.b, p.a, wait) })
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

// fail notes what kept a part of the measurement from working.
func (m *measurement) fail(p *Pair, on int, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.errs[p] = append(m.errs[p], fmt.Errorf("%s: %w", m.c.inv.Hosts[on].Name, err))
}

// connect tries the TCP ports that from needs on to.
func (m *measurement) connect(ctx context.Context, p *Pair, from, to int) {
	c := m.c
	job := probe.ConnectJob{Peer: uint16(to), Wait: int64(c.options.ConnectWait)}
	held := c.report.Hosts[to].Agent
	for _, port := range firewall.DialPorts(c.inv, &c.inv.Hosts[from], &c.inv.Hosts[to]) {
		switch {
		case slices.Contains(held.Listening, port):
			job.Hello = append(job.Hello, port)
			job.Ports = append(job.Ports, port)
		case slices.Contains(held.Busy, port):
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
		if check.State == probe.PortRefused && !check.Agent {
			p.Ports = append(p.Ports, m.confirmRefusal(ctx, p, from, to, check.Port)...)
		} else {
			p.Ports = append(p.Ports, check)
		}
	}
}

// confirmRefusal connects again to the port of a service. The service may have stopped since the agent found the port in use,
// so the result counts only if the service listens before and after the attempt.
func (m *measurement) confirmRefusal(ctx context.Context, p *Pair, from, to int, port uint16) []probe.PortCheck {
	c := m.c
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

// secondRun marks a run that takes the place of the first.
const secondRun = 1 << 61

// probe measures the round trip from a to b, then asks b what arrived.
func (m *measurement) probe(ctx context.Context) {
	c := m.c
	job := c.echoJob(m.b, m.run, c.options.Probes, c.options.Linger)
	e, err := c.agents.Echo(ctx, m.a, job)
	// The path came up during the run. Each lost ARP request costs a second, in which datagrams are queued or dropped
	// (retrans_time_ms and unres_qlen in arp(7)). That must not count as latency or loss.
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
	m.back.Sent, m.back.Received, m.back.Reordered = count.Received, e.Answered, e.Reordered
	if count.From.IsValid() {
		m.out.SeenAs = known(count.From)
	}
	if count.Received == 0 {
		m.probeBack(ctx)
	}
}

// backProbes is enough to tell whether a direction is open at all.
const backProbes = 20

// backRun marks the runs of probeBack.
const backRun = 1 << 63

// probeBack probes from b to a, if no datagram of a reached b.
func (m *measurement) probeBack(ctx context.Context) {
	c := m.c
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
		m.back.SeenAs = known(count.From)
	}
}

func (c *coordinator) echoJob(to int, run uint64, probes int, linger time.Duration) probe.EchoJob {
	return probe.EchoJob{Peer: uint16(to), Run: run, Probes: probes, Interval: int64(c.options.Interval), Linger: int64(linger)}
}

// fillRoundTrip takes what both directions have from the echoes.
func (m *measurement) fillRoundTrip() {
	e := m.echo
	m.out.SendError = short(e.SendError)
	m.out.Answered, m.back.Answered = e.Answered, e.Answered
	if e.Answered == 0 {
		return
	}
	q := e.RTTs
	rtt := RTT{time.Duration(q.Min), time.Duration(q.P50), time.Duration(q.P90), time.Duration(q.P99), time.Duration(q.Max)}
	again := rtt
	m.out.RTT, m.back.RTT = &rtt, &again
	m.out.Hops, m.back.Hops = e.HopsOut, e.HopsBack
	m.out.SeenAs, m.back.SeenAs = known(e.SeenAs), known(e.AnsweredBy)
	a, b := m.c.report.Hosts[m.a].Agent, m.c.report.Hosts[m.b].Agent
	if a.ClockError == "" && b.ClockError == "" {
		offset := time.Duration(e.OffsetNanos) + b.ahead - a.ahead
		opposite := -offset
		m.out.Offset, m.back.Offset = &offset, &opposite
		m.out.OffsetError, m.back.OffsetError = time.Duration(e.OffsetErrorNanos), time.Duration(e.OffsetErrorNanos)
	}
}

func known(a netip.Addr) netip.Addr { return a.Unmap().WithZone("") }

// size searches the path MTU of one direction.
func (m *measurement) size(ctx context.Context, p *Pair, from, to int, wait time.Duration) {
	got, err := m.c.agents.Size(ctx, from, probe.SizeJob{Peer: uint16(to), Run: m.run, Wait: int64(wait)})
	if err != nil {
		m.fail(p, from, err)
		return
	}
	p.MTU, p.Assumed, p.Link = got.MTU, got.Assumed, got.Link
}

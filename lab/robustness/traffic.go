//go:build linux

package main

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"regexp"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/planetmesh/planetmesh/lab/robustness/model"
	"github.com/planetmesh/planetmesh/lab/robustness/scenario"
)

const (
	// forwardedPorts plus the number of a flow is the local port at which a rootless member forwards that flow.
	forwardedPorts = 20000
	// resend is the time after which a datagram is sent again.
	resend = 300 * time.Millisecond
	// grace is how long a round lasts after its last required answer. A longer time only finds more.
	grace = 50 * time.Millisecond
	// maxIdle is below nf_conntrack_udp_timeout, 30 s (Documentation/networking/nf_conntrack-sysctl.rst). After that
	// timeout, the side that sends next opens a new flow.
	maxIdle = 20 * time.Second
)

// Each payload names its probe and its round.
const payloadFormat = "robustness-payload %d %d\n"

var payloadPattern = regexp.MustCompile(`robustness-payload (\d+) (\d+)\n`)

// probe tests one flow. The probe of an established flow uses a connection that the probe of the new flow has opened.
type probe struct {
	scenario.Flow
	id   int
	want model.Result
	conn net.Conn   // of an established flow; nil if there is none
	from netip.Addr // the source of conn in the mesh
	used time.Time  // when conn has last sent
	// established is the probe that takes over a connection of this probe, or nil.
	established *probe
	// step is the only step in which a flow at the edge of a rule runs, and 0 for the other flows.
	step int
	// affected says that a step since the last check has changed the verdict or the path.
	affected bool
	// A flow that has broken an invariant is left out of the later steps.
	broken bool

	// The receivers share the other fields, under traffic.mu.
	forbiddenFrom int  // the first round whose payload must not arrive; 0 while a change is under way
	onlyCut       bool // nothing had stopped the flow when an uplink was cut
	encryptedFrom int  // the first round whose payload must not be on the underlay; likewise
	arrivals      int  // of payloads at the receiver
	lastRound     int  // of the latest payload
	lastArrival   time.Time
	source        netip.Addr // of that payload
	push          func()     // has the receiver send first on the connection of that payload
}

// traffic sends the flows of a scenario, receives them, and watches the underlay.
type traffic struct {
	probes    []*probe
	step      int // the number of the current step
	hosts     map[string]*host
	dnsServer func(scenario.Endpoint) netip.Addr
	ports     atomic.Uint32

	mu         sync.Mutex
	round      int
	violations []finding
}

func newTraffic(sc scenario.Scenario, dnsServer func(scenario.Endpoint) netip.Addr) *traffic {
	t := &traffic{hosts: make(map[string]*host), dnsServer: dnsServer}
	add := func(f scenario.Flow, step int) *probe {
		p := &probe{Flow: f, id: len(t.probes), step: step}
		t.probes = append(t.probes, p)
		return p
	}
	for _, f := range sc.Flows() {
		p := add(f, 0)
		if f.Echoed() {
			f.Established = true
			p.established = add(f, 0)
		}
	}
	for step, flows := range model.Edges(sc) {
		for _, f := range flows {
			add(f, step)
		}
	}
	return t
}

// expect takes the verdicts of the state after a step. A prohibition that holds in both states stays in force during the change.
func (t *traffic) expect(m *model.Model, step scenario.Step) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, p := range t.probes {
		if !t.inStep(p) {
			p.forbiddenFrom = 0
			p.encryptedFrom = 0
			continue
		}
		want := m.Verdict(p.Flow)
		// A flow to a name is two flows: the new rules may answer the query, and the old rules pass the packet.
		moved := want.Reason != p.want.Reason && (step.Op.SetsRules() || step.Op == scenario.Restore) && p.Query != ""
		// A rule that was set during a cut has not been seen in force. It may be a moment old, and datagrams from before it
		// wait in the ARP queue of the uplink.
		hidden := p.onlyCut && want.Reason != model.Cut
		p.onlyCut = want.Reason == model.Cut && (p.onlyCut || p.forbiddenFrom == 0)
		if want.Verdict != model.MustNot || hidden || moved || m.DependsOnGateway(p.Flow) {
			p.forbiddenFrom = 0
		}
		if !m.StaysEncrypted(p.Flow) {
			p.encryptedFrom = 0
		}
		// A connection that was interrupted need not resume. The model does not follow a connection whose gateway is gone
		// for good, or has changed the address of its containers.
		atSite := p.From.Site.N == step.Site.N || p.To.Site.N == step.Site.N
		killed := step.Op == scenario.ApplyAndKill && atSite
		interrupted := (p.want.Verdict != model.Must || killed) && want.Verdict != model.MustNot
		readdressed := p.from != m.Source(p.Flow) || m.LosesMapping(p.Flow)
		p.from = m.Source(p.Flow)
		if p.conn != nil && (interrupted || readdressed || want.Reason == model.Absent) {
			p.conn.Close() //nolint:errcheck // nothing more is expected of it
			p.conn = nil
		}
		p.affected = p.affected || want != p.want || atSite && step.Op.MovesTraffic()
		p.want = want
	}
}

func (t *traffic) inStep(p *probe) bool { return p.step == 0 || p.step == t.step }

// enforce puts the prohibitions of the current state into force, from the next round on.
func (t *traffic) enforce(m *model.Model) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, p := range t.probes {
		if !t.inStep(p) {
			continue
		}
		if p.want.Verdict == model.MustNot && p.forbiddenFrom == 0 {
			p.forbiddenFrom = t.round + 1
		}
		if m.Encrypted(p.Flow) && p.encryptedFrom == 0 {
			p.encryptedFrom = t.round + 1
		}
	}
}

// active returns the probes that can run. It ends the established UDP flows that conntrack may have forgotten.
func (t *traffic) active() (probes []*probe) {
	for _, p := range t.probes {
		if p.conn != nil && p.Protocol == scenario.UDP && time.Since(p.used) > maxIdle {
			p.conn.Close() //nolint:errcheck // nothing more is expected of it
			p.conn = nil
		}
		if !p.broken && t.inStep(p) && (!p.Established || p.conn != nil) {
			probes = append(probes, p)
		}
	}
	return probes
}

// selected returns the active probes for which keep returns true.
func (t *traffic) selected(keep func(*probe) bool) []*probe {
	return slices.DeleteFunc(t.active(), func(p *probe) bool { return !keep(p) })
}

// inspect calls seen, with t.mu held, for each payload in data.
func (t *traffic) inspect(data []byte, seen func(p *probe, round int)) {
	for _, match := range payloadPattern.FindAllSubmatch(data, -1) {
		id, _ := strconv.Atoi(string(match[1]))
		round, _ := strconv.Atoi(string(match[2]))
		t.mu.Lock()
		seen(t.probes[id], round)
		t.mu.Unlock()
	}
}

// received records a payload at an endpoint, and echoes that payload.
func (t *traffic) received(at string, from netip.AddrPort, data []byte, reply func([]byte)) {
	t.inspect(data, func(p *probe, round int) {
		p.arrivals++
		p.lastArrival = time.Now()
		if round > p.lastRound {
			p.lastRound, p.source, p.push = round, from.Addr().Unmap(), func() { reply([]byte("push\n")) }
		}
		if at != p.To.Name {
			t.violations = append(t.violations, p.finding("packets", "arrived at "+at))
		} else if p.forbiddenFrom != 0 && round >= p.forbiddenFrom {
			f := p.finding("packets", fmt.Sprintf("arrived %d rounds after it was sent, although it was stopped before", t.round-round))
			f.wasForbidden = true
			t.violations = append(t.violations, f)
		}
	})
	reply(data)
}

// tapped records a packet of the underlay.
func (t *traffic) tapped(at string, packet []byte) {
	t.inspect(packet, func(p *probe, round int) {
		atExit := p.To.Is(scenario.Internet) && at == p.To.Daemon
		if !atExit && p.encryptedFrom != 0 && round >= p.encryptedFrom {
			t.violations = append(t.violations, p.finding("leak", "the payload or its echo is in clear on the uplink of "+at))
		}
	})
}

// violated returns what the receivers and the taps have found since the last call.
func (t *traffic) violated() (findings []finding) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, f := range t.violations {
		if !f.probe.broken {
			findings = append(findings, f)
		}
	}
	t.violations = nil
	return findings
}

func (p *probe) finding(invariant, text string) finding {
	return finding{
		invariant: invariant, subject: p.String(), text: fmt.Sprintf("%s; the model says %q, because %s", text, p.want.Verdict, p.want.Reason),
		class: fmt.Sprint(p.From.Kind, p.To.Kind, p.Established, p.want), probe: p,
	}
}

// outcome is the result of a probe in one round.
type outcome struct {
	*probe
	arrived bool
	err     error // nil if the echo came back
}

// wrong reports whether the outcome contradicts the model.
func (o outcome) wrong() bool {
	return o.want.Verdict == model.Must && o.err != nil || o.want.Verdict == model.MustNot && o.arrived
}

// send runs one round. The round ends when all flows that must pass have been answered, or with ctx. With keep, each new
// connection that must pass becomes the established flow, unless that has a connection.
func (t *traffic) send(ctx context.Context, probes []*probe, keep bool) []outcome {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	outcomes, before := make([]outcome, len(probes)), make([]int, len(probes))
	t.mu.Lock()
	t.round++
	round, began := t.round, time.Now()
	for i, p := range probes {
		before[i], p.used = p.arrivals, began
	}
	t.mu.Unlock()
	var required, others sync.WaitGroup
	conns := make([]net.Conn, len(probes))
	for i, p := range probes {
		group := &others
		if p.want.Verdict == model.Must {
			group = &required
		}
		group.Go(func() { conns[i], outcomes[i].err = t.exchange(ctx, p, round) })
	}
	required.Wait()
	time.Sleep(grace)
	cancel()
	others.Wait()
	t.mu.Lock()
	defer t.mu.Unlock()
	for i, p := range probes {
		outcomes[i].probe, outcomes[i].arrived = p, p.arrivals > before[i]
		if p.Established || conns[i] == nil {
			continue
		}
		// A connection that still has the source address from before the step would keep it. checkClaims repeats that flow.
		isAsExpected := outcomes[i].err == nil && p.want.Verdict == model.Must && p.hasSource(p.from)
		if established := p.established; keep && established != nil && established.conn == nil && isAsExpected {
			established.conn, established.push, established.used = conns[i], p.push, began
		} else {
			conns[i].Close() //nolint:errcheck // the outcome is known
		}
	}
	return outcomes
}

// exchange sends the payload of a round, and waits for the echo.
func (t *traffic) exchange(ctx context.Context, p *probe, round int) (conn net.Conn, err error) {
	if !p.Echoed() {
		return nil, t.request(ctx, p, round)
	}
	t.mu.Lock()
	conn, push := p.conn, p.push
	t.mu.Unlock()
	if p.Established {
		push() // a gateway must not take this for the start of a new connection in the opposite direction
	} else if conn, err = t.connect(ctx, p); err != nil {
		return nil, err
	}
	payload, lines := fmt.Sprintf(payloadFormat, p.id, round), bufio.NewReader(conn)
	for send := true; ctx.Err() == nil; {
		if send {
			_, err = io.WriteString(conn, payload)
		}
		conn.SetReadDeadline(time.Now().Add(resend))                                //nolint:errcheck // the read reports a closed connection
		stop := context.AfterFunc(ctx, func() { conn.SetReadDeadline(time.Now()) }) //nolint:errcheck // likewise
		line := ""
		for err == nil && line != payload {
			line, err = lines.ReadString('\n')
		}
		stop()
		// An ICMP error ends a new flow. An established UDP flow outlives it, and goes on in the next round.
		if !errors.Is(err, os.ErrDeadlineExceeded) {
			return conn, err
		}
		send, err = p.Protocol == scenario.UDP, nil
	}
	return conn, errors.New("no answer")
}

// request sends an echo request or a DNS query. Such a flow has arrived if its sender gets an answer.
func (t *traffic) request(ctx context.Context, p *probe, round int) (err error) {
	var data string
	if p.Protocol == scenario.ICMP {
		err = t.ping(ctx, p, round)
	} else {
		data, err = t.resolve(ctx, p)
	}
	if err != nil {
		return err
	}
	t.received(p.To.Name, netip.AddrPort{}, fmt.Appendf(nil, payloadFormat, p.id, round), func([]byte) {})
	if p.Protocol == scenario.DNS && p.Query != scenario.Reverse && data != p.Destination().String() {
		return fmt.Errorf("the answer is %s", data)
	}
	return nil
}

// nextPort returns a source port that no recent connection of the run had, and that is no destination port.
func (t *traffic) nextPort(p *probe) int {
	n := int(t.ports.Add(1) % 25000)
	if p.LowPort {
		return 2000 + n
	}
	return 40100 + n
}

// connect opens a TCP or UDP connection.
func (t *traffic) connect(ctx context.Context, p *probe) (conn net.Conn, err error) {
	to := netip.AddrPortFrom(p.Destination(), p.Port)
	switch {
	case p.From.Netstack():
		to = netip.AddrPortFrom(netip.AddrFrom4([4]byte{127, 0, 0, 1}), uint16(forwardedPorts+p.id))
	case p.Query != "":
		data, err := t.resolve(ctx, p)
		addr, parseErr := netip.ParseAddr(data)
		if err := cmp.Or(err, parseErr); err != nil {
			return nil, fmt.Errorf("resolve %s: %w", domainName(p.Flow), err)
		}
		to = netip.AddrPortFrom(addr, p.Port)
	}
	conn, err = t.hosts[p.From.Name].dial(ctx, p.Protocol, t.nextPort(p), to)
	if tcp, ok := conn.(*net.TCPConn); ok {
		err = tcp.SetLinger(0) // no retransmissions after Close
	}
	return conn, err
}

// ended reports whether a TCP connection has failed for good.
func ended(err error) bool {
	return errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE)
}

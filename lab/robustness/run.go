//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/planetmesh/planetmesh/internal/system/sleep"
	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/lab/robustness/model"
	"github.com/planetmesh/planetmesh/lab/robustness/scenario"
)

// settings are the same for all runs.
type settings struct {
	meshd     string        // the program under test
	released  string        // the program of the last release
	limit     time.Duration // if not 0, how long a flow may go on after the command that forbids the flow
	patience  time.Duration // how long an operation, and the mesh after it, may take
	keepGoing bool          // a finding does not end the run, unless an operation has failed
	logf      func(format string, args ...any)
}

// finding is a broken invariant.
type finding struct {
	invariant, subject, text string
	class                    string // findings of one invariant and class probably have one cause, and are reported once
	step                     string
	probe                    *probe // nil if the finding is not about a flow
	wasForbidden             bool   // a packet of the flow has arrived, although the flow was stopped before
}

// result is the outcome of a scenario.
type result struct {
	findings []finding
	logs     string               // after each step with a finding
	slowest  time.Duration        // the longest time for which a flow went on after the command that forbade the flow
	verdicts map[model.Result]int // how often each was checked
}

// run is one scenario in one laboratory.
type run struct {
	settings
	scenario scenario.Scenario
	model    *model.Model
	lab      *meshlab.Lab
	daemons  []*daemon // the first is the hub's gateway
	traffic  *traffic
	nextHop  map[int]*atomic.Int32 // for each site, the index of the gateway through which its LAN sends
	moves    map[int]int           // for each site, how many failovers hasFailedOver has seen in the logs
	control  *http.Transport
	slowest  time.Duration
	cleanup  []func()
}

// execute runs a scenario up to its first failure. An error is a failure of the laboratory.
func execute(ctx context.Context, s settings, sc scenario.Scenario) (res result, err error) {
	r := &run{settings: s, scenario: sc, model: model.New(sc), nextHop: make(map[int]*atomic.Int32), moves: make(map[int]int)}
	r.traffic = newTraffic(sc, r.dnsServer)
	r.control = &http.Transport{DialContext: dialControl}
	r.lab, err = meshlab.Start(ctx, topology(sc, r.traffic), s.meshd)
	if err != nil {
		return res, err
	}
	ctx, cancel := context.WithCancel(ctx)
	var background sync.WaitGroup
	defer func() {
		err = errors.Join(err, ctx.Err())
		cancel()
		background.Wait()
		for _, f := range r.cleanup {
			f()
		}
		for _, d := range r.daemons {
			if d.phone != nil {
				d.phone.device.Close()
			}
		}
		r.control.CloseIdleConnections()
		err = errors.Join(err, r.lab.Close())
	}()
	r.plan()
	if err := errors.Join(r.startProxy(ctx), r.startTraffic(ctx)); err != nil {
		return res, err
	}
	for _, site := range sc.Sites {
		if site.Has(scenario.Pair) {
			background.Go(func() { r.followActive(ctx, site) })
		}
	}
	res.verdicts = make(map[model.Result]int)
	for i, step := range sc.Steps() {
		r.traffic.step = i
		began := time.Now()
		findings := r.step(ctx, step, res.verdicts)
		if findings != nil {
			res.logs += fmt.Sprintf("##### after %q\n%s", step, r.logs(ctx))
		}
		for _, f := range findings {
			f.step = step.String()
			res.findings = append(res.findings, f)
		}
		if findings != nil && (!s.keepGoing || findings[0].invariant == "operation") {
			break
		}
		s.logf("seed %d: %v: %d flows, %v", sc.Seed, step, len(r.traffic.active()), time.Since(began).Round(100*time.Millisecond))
	}
	res.slowest = r.slowest
	return res, nil
}

// startTraffic enters all hosts, and starts the taps and the receivers.
func (r *run) startTraffic(ctx context.Context) (err error) {
	t := r.traffic
	r.cleanup = append(r.cleanup, func() {
		for _, p := range t.probes {
			if p.conn != nil {
				p.conn.Close() //nolint:errcheck // the run is over
			}
		}
	})
	for _, spec := range r.lab.World().Topology().Hosts {
		t.hosts[spec.Name] = enter(ctx, r.lab.World().Host(spec.Name))
		err = errors.Join(err, t.tap(ctx, spec))
	}
	for _, s := range r.scenario.AllSites() {
		r.nextHop[s.N] = new(atomic.Int32)
		err = errors.Join(err, r.routeLAN(s, 0), r.startDNSServers(ctx, s))
	}
	for _, e := range r.scenario.Endpoints() {
		err = errors.Join(err, t.serve(ctx, e))
	}
	return err
}

// step carries out an operation under traffic, and checks the state after it.
func (r *run) step(ctx context.Context, step scenario.Step, verdicts map[model.Result]int) (findings []finding) {
	copiesEntries := step.Site.Has(scenario.Pair)
	first := step
	if step.Op == scenario.ApplyAndKill { // the issuer may be killed before any gateway has the new rules
		first = scenario.Step{Op: scenario.Restart, Site: step.Site}
	}
	r.model.Apply(first)
	r.traffic.expect(r.model, first)
	kills := step.Op.Is(scenario.Kill, scenario.Stop, scenario.ApplyAndKill)
	if kills && copiesEntries {
		findings = r.checkStateSync(ctx, step.Site)
	}
	if first.Op != step.Op {
		r.model.Apply(step)
		r.traffic.expect(r.model, step)
	}
	if step.Op == scenario.Restore || step.Op == scenario.Heal { // a gateway returns with an older ACL
		r.model.CatchUp()
		r.traffic.expect(r.model, step)
	}
	began := time.Now()
	acting, cancel := context.WithTimeout(ctx, r.patience)
	var load sync.WaitGroup
	if step.Op != scenario.Setup && step.Op != scenario.Backup {
		// TCP would back off during an outage, and prolong the wait afterwards.
		probes := r.traffic.selected(func(p *probe) bool {
			return p.Protocol == scenario.UDP && p.step == 0 && (p.forbiddenFrom != 0 || p.affected)
		})
		load.Go(func() {
			for pause := 100 * time.Millisecond; acting.Err() == nil; pause *= 2 {
				r.round(acting, probes, resend, false)
				sleep.For(acting, pause) //nolint:errcheck // the loop ends
			}
		})
	}
	err := r.act(acting, step)
	if err == nil {
		err = meshlab.Await(acting, func() error { return r.checkACLVersions(acting) })
	}
	cancel()
	load.Wait()
	if err == nil {
		reporting, cancel := context.WithTimeout(ctx, r.patience)
		defer cancel()
		err = r.checkInForce(reporting, step)
	}
	switch {
	case err != nil:
		return []finding{{invariant: "operation", subject: string(step.Op), text: err.Error()}}
	case step.Preparatory:
		return r.violated()
	}
	for _, p := range r.traffic.active() {
		verdicts[p.want]++
	}
	for again := true; again; {
		again = false
		for _, f := range r.settle(ctx, step) {
			if findings = append(findings, f); f.probe != nil {
				f.probe.broken, again = true, r.keepGoing
			}
		}
	}
	for _, p := range r.traffic.probes {
		p.affected = false
	}
	if findings == nil {
		findings = r.checkDelay(step, began)
	}
	if step.Op == scenario.Setup {
		for _, s := range r.scenario.Sites {
			findings = append(findings, r.checkAudit(ctx, s)...)
		}
		findings = append(findings, r.checkSilentHosts(ctx)...)
	}
	return findings
}

// checkDelay measures for how long forbidden flows went on after the start of a command that sets rules or revokes.
func (r *run) checkDelay(step scenario.Step, began time.Time) (findings []finding) {
	if !step.Op.SetsRules() && !step.Op.Is(scenario.Revoke, scenario.RemoveMember, scenario.RemoveIssuer, scenario.NewPhoneKey,
		scenario.RevokeClient, scenario.ReleaseExit, scenario.ReleaseDomain, scenario.Accept, scenario.Withdraw) {
		return nil
	}
	if step.Op.Is(scenario.RollBack, scenario.ApplyAndKill) { // these steps begin with a wait
		return nil
	}
	r.traffic.mu.Lock()
	defer r.traffic.mu.Unlock()
	for _, p := range r.traffic.probes {
		if p.want.Verdict != model.MustNot {
			continue
		}
		delay := p.lastArrival.Sub(began)
		r.slowest = max(r.slowest, delay)
		if r.limit > 0 && delay > r.limit {
			findings = append(findings, p.finding("delay", fmt.Sprintf("arrived %v after the command, and the limit is %v", delay, r.limit)))
		}
	}
	return findings
}

func (r *run) round(ctx context.Context, probes []*probe, timeout time.Duration, keep bool) []outcome {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return r.traffic.send(ctx, probes, keep)
}

// settle runs a round with the affected flows and a round with all flows, which opens the established flows. After each
// round it repeats the flows that contradict the model. Once the product's claims agree as well, the prohibitions of this
// state are in force. A busy machine only takes longer, because the rounds grow with the wait.
func (r *run) settle(ctx context.Context, step scenario.Step) []finding {
	began := time.Now()
	var wrong []*probe
	for agreed := 0; ctx.Err() == nil; {
		waited := time.Since(began)
		var open, final []finding
		switch {
		case len(wrong) > 0:
			wrong, open, final = r.compare(ctx, wrong, waited, agreed == 2)
		case agreed == 0:
			agreed++
			wrong, open, final = r.compare(ctx, r.traffic.selected(func(p *probe) bool { return p.affected && p.step == 0 }), waited, false)
		case agreed == 1:
			if open = r.checkActiveGateways(ctx); open == nil {
				agreed++
				wrong, open, final = r.compare(ctx, r.traffic.active(), waited, true)
			}
		default:
			if open = r.checkClaims(ctx, step); open == nil {
				r.traffic.enforce(r.model)
				r.round(ctx, r.traffic.selected(func(p *probe) bool { return p.affected && p.want.Verdict != model.Must }), resend, false)
				return r.violated()
			}
			// The source address may have changed since the last payload.
			wrong = slices.DeleteFunc(r.traffic.active(), func(p *probe) bool {
				return !slices.ContainsFunc(open, func(f finding) bool { return f.invariant == "source" && f.probe == p })
			})
		}
		if final = append(final, r.violated()...); final != nil {
			return final
		}
		if slices.ContainsFunc(wrong, func(p *probe) bool { return p.want.Verdict == model.MustNot }) {
			agreed = 0
		}
		if open != nil && waited > r.patience {
			return open
		}
		if open != nil {
			sleep.For(ctx, 200*time.Millisecond+waited/10) //nolint:errcheck // the loop ends
		}
	}
	return nil
}

// compare runs one round, and returns the probes that contradict the model. A later round may resolve the open findings.
func (r *run) compare(ctx context.Context, probes []*probe, waited time.Duration, keep bool) (wrong []*probe, open, final []finding) {
	for _, o := range r.round(ctx, probes, time.Second+waited/4, keep) {
		switch {
		case !o.wrong():
			continue
		case o.want.Verdict == model.MustNot:
			open = append(open, o.finding("packets", "arrives"))
		case o.Established && ended(o.err):
			final = append(final, o.finding("packets", fmt.Sprintf("has ended (%v)", o.err)))
		default:
			open = append(open, o.finding("packets", fmt.Sprintf("fails (%v)", o.err)))
		}
		wrong = append(wrong, o.probe)
	}
	if open != nil {
		r.logf("seed %d:     %d flows differ, such as %s: %s", r.scenario.Seed, len(open), open[0].subject, open[0].text)
	}
	return wrong, open, final
}

// logs returns the status and the log of each daemon.
func (r *run) logs(ctx context.Context) string {
	var b strings.Builder
	for _, d := range r.daemons {
		if process := r.lab.Process(d.name); process != nil {
			status, _ := r.lab.World().Host(d.name).Run(ctx, "sh", "-c", `cat meshd.yaml; "$0" status; "$0" routes; ip route show table all | grep -v "table local"; nft list ruleset; cat /proc/net/nf_conntrack`, d.program)
			fmt.Fprintf(&b, "=== %s\n%s\n%s\n", d.name, status, process.Log())
		}
		if d.client != nil {
			fmt.Fprintf(&b, "=== the OpenVPN client of %s\n%s\n", d.name, d.client.Log())
		}
	}
	return b.String()
}

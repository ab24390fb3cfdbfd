//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/planetmesh/planetmesh/internal/lab/meshlab"
	"github.com/planetmesh/planetmesh/internal/lab/robustness/model"
	"github.com/planetmesh/planetmesh/internal/lab/robustness/scenario"
	"github.com/planetmesh/planetmesh/internal/sleep"
)

// settings are the same for all runs.
type settings struct {
	meshd, released string        // the programs
	lacksStrict     bool          // meshd knows neither "strict" nor later keys; the model is not told
	patience        time.Duration // how long an operation, and the mesh after it, may take
	keepGoing       bool          // a finding does not end the run, unless an operation has failed
	logf            func(format string, args ...any)
}

// finding is a broken invariant.
type finding struct {
	invariant, subject, text string
	class                    string // findings of one invariant and class probably have one cause, and are reported once
	step                     string
	probe                    *probe // nil if the finding is not about a flow
}

// result is the outcome of a scenario.
type result struct {
	findings []finding
	logs     string               // after the first step with a finding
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
	cleanup  []func()
}

// execute runs a scenario up to its first failure. An error is a failure of the laboratory.
func execute(ctx context.Context, s settings, sc scenario.Scenario) (res result, err error) {
	r := &run{settings: s, scenario: sc, model: model.New(sc), nextHop: make(map[int]*atomic.Int32)}
	if r.lab, err = meshlab.Start(ctx, topology(sc), s.meshd); err != nil {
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
	for _, step := range sc.Steps() {
		began := time.Now()
		findings := r.step(ctx, step, res.verdicts)
		if findings != nil && res.findings == nil {
			res.logs = r.logs(ctx)
		}
		for _, f := range findings {
			f.step = step.String()
			res.findings = append(res.findings, f)
		}
		if findings != nil && (!s.keepGoing || findings[0].invariant == "operation") {
			break
		}
		s.logf("seed %d: %v: %v", sc.Seed, step, time.Since(began).Round(100*time.Millisecond))
	}
	return res, nil
}

// startTraffic enters all hosts, and starts the taps and the receivers.
func (r *run) startTraffic(ctx context.Context) (err error) {
	t := newTraffic(r.scenario.Flows(), r.dnsServer)
	r.traffic = t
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
		err = errors.Join(err, r.routeLAN(s, 0))
	}
	for _, e := range r.scenario.Endpoints() {
		err = errors.Join(err, t.serve(ctx, e))
	}
	return err
}

// step carries out an operation under traffic, and checks the state after it.
func (r *run) step(ctx context.Context, step scenario.Step, verdicts map[model.Result]int) (findings []finding) {
	r.model.Apply(step)
	r.traffic.expect(r.model)
	if step.Op == scenario.Restore || step.Op == scenario.Heal { // a gateway returns with an older ACL
		r.model.CatchUp()
		r.traffic.expect(r.model)
	}
	if step.Op == scenario.Kill && step.Site.Has(scenario.Pair) && step.Site.Has(scenario.Current) {
		r.awaitStateSync(ctx, step.Site)
	}
	acting, cancel := context.WithTimeout(ctx, r.patience)
	var load sync.WaitGroup
	if step.Op != scenario.Setup {
		// TCP would back off during an outage, and prolong the wait afterwards.
		probes := slices.DeleteFunc(r.traffic.active(), func(p *probe) bool { return p.Protocol == "tcp" })
		load.Go(func() {
			for pause := 100 * time.Millisecond; acting.Err() == nil; pause += pause / 2 {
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
	switch {
	case err != nil:
		return []finding{{invariant: "operation", subject: string(step.Op), text: err.Error()}}
	case step.Op == scenario.Backup: // nothing has changed
		return nil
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
	if findings == nil && step.Op == scenario.Setup {
		return r.checkSilentHosts(ctx)
	}
	return findings
}

func (r *run) round(ctx context.Context, probes []*probe, timeout time.Duration, keep bool) []outcome {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return r.traffic.send(ctx, probes, keep)
}

// settle repeats the flows until two whole rounds, and then the product's claims, agree with the model. From then on the
// prohibitions of this state are in force. A busy machine only takes longer: the rounds grow with the wait, and in each of
// the two rounds all flows that must pass show that the mesh was forwarding.
func (r *run) settle(ctx context.Context, step scenario.Step) (findings []finding) {
	var wrong []*probe
	for began, agreed := time.Now(), 0; ctx.Err() == nil; {
		probes, waited := wrong, time.Since(began)
		if wrong == nil {
			if agreed == 1 { // the round that opens the established flows
				r.awaitSymmetricRoutes(ctx)
			}
			probes = r.traffic.active()
		}
		var now, final []finding
		if agreed < 2 {
			whole := wrong == nil
			wrong = nil
			for _, o := range r.round(ctx, probes, time.Second+waited/4, agreed == 1) {
				switch {
				case !o.wrong():
					continue
				case o.want.Verdict == model.MustNot:
					agreed, now = 0, append(now, o.finding("packets", "arrives"))
				case o.Established && ended(o.err):
					final = append(final, o.finding("packets", fmt.Sprintf("has ended (%v)", o.err)))
				default:
					now = append(now, o.finding("packets", fmt.Sprintf("fails (%v)", o.err)))
				}
				wrong = append(wrong, o.probe)
			}
			if whole && now == nil {
				agreed++
			}
		} else if now = r.checkClaims(ctx, step); now == nil {
			r.traffic.enforce(r.model)
			r.round(ctx, slices.DeleteFunc(probes, func(p *probe) bool { return p.want.Verdict == model.Must }), resend, false)
			return r.traffic.violated()
		}
		if final = append(final, r.traffic.violated()...); final != nil {
			return final
		}
		if now != nil {
			if findings = now; waited > r.patience {
				break
			}
			sleep.For(ctx, 200*time.Millisecond+waited/10) //nolint:errcheck // the loop ends
		}
	}
	return findings
}

// logs returns the status and the log of each daemon.
func (r *run) logs(ctx context.Context) string {
	var b strings.Builder
	for _, d := range r.daemons {
		if process := r.lab.Process(d.name); process != nil {
			status, _ := r.lab.World().Host(d.name).Run(ctx, "sh", "-c", `cat meshd.yaml; "$0" status; "$0" routes; ip route show table all | grep -v "table local"; nft list ruleset; cat /proc/net/nf_conntrack`, d.program)
			fmt.Fprintf(&b, "=== %s\n%s\n%s\n", d.name, status, process.Log())
		}
	}
	return b.String()
}

//go:build linux

// Package enforcer applies a Planet to the pods of one machine, for the node agent and for the local back end, which runs
// pods without Kubernetes.
//
// Each local pod gets a shaper (package podshaper), which delays and drops the packets that the pod receives. The shaper
// has a rule for the traffic from each other pod. Between nodes, the real path already has a delay. The Enforcer measures
// that delay and adds only the rest. In the delay mode Add, it adds the whole delay of the link instead.
package enforcer

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/planet"
	"github.com/planetmesh/planetmesh/testbed/planetapi"
	"github.com/planetmesh/planetmesh/testbed/podshaper"
	"github.com/planetmesh/planetmesh/testbed/report"
)

const (
	refresh = time.Second           // the interval at which new measurements of the real paths are applied
	retry   = 25 * time.Millisecond // the interval of Apply while a revision is not completely applied
	// grace is how long shaping may fail before the report has the problem. Attaching a shaper fails for a moment when
	// a pod has ended and its status lags behind, or when a pod moves to another Planet.
	grace = 5 * time.Second
)

// Prober measures the real paths to other nodes, as rtt.Prober does.
type Prober interface {
	RTT(node netip.Addr) (time.Duration, error)
}

// Enforcer keeps the shapers of one Planet's local pods up to date. Its methods are for one goroutine.
type Enforcer struct {
	node       string
	namespaces *podshaper.Namespaces
	prober     Prober
	log        *slog.Logger

	planet      *planetapi.Planet                // the argument of the last Apply
	network     *planetapi.Network               // the compiled spec of planet
	generation  int64                            // the generation of planet from which network was compiled
	step        time.Duration                    // the time of the timeline's last change, at which links took effect
	links       planet.Table                     // the links in effect; nil after a new network was compiled
	bottlenecks map[string]*podshaper.Bottleneck // by site

	shapers  map[netip.Addr]*podshaper.Shaper // by the first address of the pod
	attached map[string]bool                  // the pods that have had a shaper, by UID
	applied  int64                            // the last revision of the Planet's status that was completely applied
	failing  time.Time                        // since when shaping fails; zero while it works
	load     loadMeter
}

// New returns an Enforcer without shapers. The prober may be nil if all pods are on this node and outlive the Enforcer.
func New(node string, namespaces *podshaper.Namespaces, prober Prober, log *slog.Logger) *Enforcer {
	return &Enforcer{node: node, namespaces: namespaces, prober: prober, log: log, shapers: make(map[netip.Addr]*podshaper.Shaper)}
}

// Counters returns the counters of all shapers that the Planet has had.
func (e *Enforcer) Counters() planetapi.Counters { return count(&e.load, e.shapers) }

// Close leaves the traffic of all pods unshaped.
func (e *Enforcer) Close() { e.closeShapers(nil) }

// Apply brings the shapers up to date with a Planet, and returns a report and the time for the next call. If the Planet
// has no pod on this node, or has ended, Apply closes all shapers, and returns nil and the zero time.
//
// The report has the last revision that was applied completely: all real paths were measured, and all shapers got their
// rules. It also has any lasting problem, and the pairs of sites whose real path is slower than the Planet asks for.
func (e *Enforcer) Apply(current *planetapi.Planet, now time.Time) (_ *report.Planet, next time.Time) {
	e.planet = current
	status := e.planet.Status
	elapsed := status.Elapsed(now)
	hasLocalPod := slices.ContainsFunc(status.Pods, func(p planetapi.Pod) bool { return p.Node == e.node })
	if !hasLocalPod {
		e.closeShapers(nil)
		return nil, next
	}
	if err := e.compile(); err != nil {
		return &report.Planet{Problem: err.Error() + "; the agent may be older than the controller"}, now.Add(report.Interval)
	}
	if e.network.Ended(elapsed) {
		e.closeShapers(nil)
		return nil, next
	}
	step, nextStep := e.network.Step(elapsed)
	stepped := e.links == nil || step != e.step
	if stepped {
		e.step = step
		e.links = e.network.At(step)
	}
	v := e.newView()
	allMeasured, measureErr := e.measure(&v)
	slow := make(map[planet.Pair]planetapi.SlowPair)
	var failure error
	// Computing the rules takes quadratic time. Without real paths to measure, the rules change only with the Planet and
	// its timeline.
	rulesMayDiffer := e.prober != nil || stepped || e.applied != status.Revision
	if rulesMayDiffer || !e.healthy() {
		failure = cmp.Or(e.shape(&v, slow), v.checkBottlenecks())
	}

	r := &report.Planet{Overload: e.load.overload(now, e.shapers), SlowPairs: report.Worst(slow)}
	if failure == nil {
		e.failing = time.Time{}
	} else {
		e.failing = cmp.Or(e.failing, now)
		if now.Sub(e.failing) > grace {
			r.Problem = failure.Error()
		}
	}
	if measureErr != nil {
		r.Problem = fmt.Sprintf("cannot measure the real path: %v; allow it, or set delayMode: Add", measureErr)
	}
	// The next call is due after refresh. It is due sooner if the revision is incomplete and no problem is reported yet,
	// or if the timeline changes before then.
	next = now.Add(refresh)
	if allMeasured && failure == nil {
		e.applied = status.Revision
	} else if r.Problem == "" {
		next = now.Add(retry)
	}
	timelineContinues := nextStep > 0 && !status.StartTime.IsZero()
	if change := status.StartTime.Add(nextStep); timelineContinues && change.Before(next) {
		next = change
	}
	r.Revision = e.applied
	return r, next
}

// newView returns the Planet at the current step of its timeline, without the measurements of the real paths.
func (e *Enforcer) newView() view {
	status := e.planet.Status
	v := view{services: parseAddresses(status.Services), links: e.links, seed: e.planet.Spec.Seed}
	for _, p := range status.Pods {
		v.pods = append(v.pods, member{
			Pod: p, addresses: parseAddresses(p.Addresses), site: e.network.Site(p.Location),
			side: e.network.Side(p.Name, e.step), nat: e.network.NAT(p.Name, p.Location), bottleneck: e.bottlenecks[p.Location],
		})
	}
	return v
}

// healthy reports whether no shaper has stopped with an error, and the last attempt at shaping has succeeded.
func (e *Enforcer) healthy() bool {
	for _, s := range e.shapers {
		if s.Err() != nil {
			return false
		}
	}
	return e.failing.IsZero()
}

// compile compiles the Planet's spec if its generation has changed. A bottleneck whose rates are unchanged keeps its queues.
func (e *Enforcer) compile() error {
	if e.generation == e.planet.Metadata.Generation {
		return nil
	}
	network, _, err := e.planet.Spec.Compile()
	if err != nil {
		return err
	}
	bottlenecks := make(map[string]*podshaper.Bottleneck)
	for site, rates := range network.Bottlenecks() {
		bottlenecks[site] = e.bottlenecks[site]
		if bottlenecks[site] == nil || e.network.Bottlenecks()[site] != rates {
			bottlenecks[site] = podshaper.NewBottleneck(rates)
		}
	}
	e.network = network
	e.bottlenecks = bottlenecks
	e.generation = e.planet.Metadata.Generation
	e.links = nil
	return nil
}

// measure fills in v.realRTT for the nodes of the other pods, and reports whether all these RTTs are known. In the delay
// mode Add, it measures nothing. failure is the error of the last node that cannot be measured.
func (e *Enforcer) measure(v *view) (complete bool, failure error) {
	complete = true
	v.realRTT = make(map[string]time.Duration)
	for _, p := range v.pods {
		if _, done := v.realRTT[p.Node]; done || p.Node == e.node || e.planet.Spec.DelayMode == planetapi.Add {
			continue
		}
		address, err := netip.ParseAddr(p.NodeAddress)
		if err == nil {
			v.realRTT[p.Node], err = e.prober.RTT(address)
		}
		complete = complete && v.realRTT[p.Node] > 0
		if err != nil {
			failure = fmt.Errorf("node %s: %w", p.Node, err)
		}
	}
	return complete, failure
}

// shape gives each local pod a shaper with its rules, and closes the shapers of other pods. In slow, it records the pairs
// of sites whose real path is too slow. After a failure it continues with the next pod, and it returns the last failure.
func (e *Enforcer) shape(v *view, slow map[planet.Pair]planetapi.SlowPair) (failure error) {
	keep := make(map[netip.Addr]bool)
	attached := make(map[string]bool)
	for _, p := range v.pods {
		if p.Node != e.node || len(p.addresses) == 0 {
			continue
		}
		address := p.addresses[0]
		s := e.shapers[address]
		var err error
		if s == nil {
			s, err = e.namespaces.Attach(p.addresses)
			if err == nil {
				e.shapers[address] = s
			}
		}
		if err == nil {
			err = s.Set(v.rules(p, slow))
		}
		// The kubelet removes the namespace of a pod some seconds before it says that the pod has ended. A missing
		// namespace is therefore no failure if the pod has had a shaper before.
		ended := e.attached[p.UID] && errors.Is(err, podshaper.ErrNoNamespace)
		keep[address] = err == nil
		attached[p.UID] = err == nil || e.attached[p.UID]
		if err != nil && !ended {
			failure = fmt.Errorf("cannot shape the traffic to pod %s: %w", p.Name, err)
		}
	}
	e.attached = attached
	e.closeShapers(keep)
	return failure
}

// closeShapers closes all shapers except those in keep. Closing a shaper waits for an RCU grace period in the kernel, so
// the shapers are closed in parallel.
func (e *Enforcer) closeShapers(keep map[netip.Addr]bool) {
	var wg sync.WaitGroup
	for address, s := range e.shapers {
		if !keep[address] {
			delete(e.shapers, address)
			wg.Go(func() {
				if err := s.Close(); err != nil {
					e.log.Warn("error while closing a shaper", "pod", address, "error", err)
				}
			})
		}
	}
	wg.Wait()
}

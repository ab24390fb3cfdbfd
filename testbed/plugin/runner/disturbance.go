package runner

import (
	"cmp"
	"math"
	"time"

	"github.com/planetmesh/planetmesh/testbed/plugin/disturbance"
	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
	"github.com/planetmesh/planetmesh/testbed/plugin/quota"
	"github.com/planetmesh/planetmesh/testbed/plugin/rtt"
	"github.com/planetmesh/planetmesh/testbed/sidecar"
)

// A result is misleading if the machines, and not the emulated network, slowed the programs or their packets.
// That is called disturbance. The runner passes the evidence to a disturbance.Meter, which rates each second of the run.
// The run gets a finding if the disturbed share of the measured time exceeds disturbance.Limit.

// cpuWait is a period in which a container waited for a CPU.
type cpuWait struct {
	container      string
	end            time.Time     // of the period
	period, waited time.Duration // the length of the period, and how much of it the container waited
}

// addCPUWait keeps the time for which a container has waited for a CPU, from a journal entry. The caller holds m.mu.
// It ignores the waits that a CPU limit causes, because the criterion throttling judges those.
func (m *member) addCPUWait(e sidecar.Entry) {
	const longest = time.Minute // the entry is not trusted
	if e.CPUWait <= 0 || e.Throttled > 0 || len(m.cpuWaits) == maxCPUWaits {
		return
	}
	// The kernel adds a wait to the counter when the wait ends, so the wait may have begun before the period.
	period := min(max(e.Period, e.CPUWait), longest)
	waited := min(e.CPUWait, period)
	// Threads that want more CPUs than their limit would wait on an idle node too. A container with a limit therefore
	// counts as waiting only for the part of the period in which it did not use the CPUs that the limit allows.
	var limit quota.Quantity
	if limit.UnmarshalJSON([]byte(m.workload.CPULimit(e.Container))) == nil { // fails if there is no limit
		cpus := float64(max(1, limit/quota.One))
		waited = min(waited, max(0, period-time.Duration(float64(e.CPUTime)/cpus)))
	}
	m.cpuWaits = append(m.cpuWaits, cpuWait{e.Container, e.Time, period, waited})
}

// awakePeriods returns the periods in which the pod's sidecar ran. Any other time after from is a stall of the pod.
// from is minus infinity, unless the pod replaced another pod during the run. seconds converts a time to the timeline.
// The stream must have ended.
func (m *member) awakePeriods(seconds func(time.Time) float64) (from float64, awake []disturbance.Period) {
	for _, e := range m.awake {
		p := disturbance.Period{From: seconds(e.Awake.Since), To: seconds(e.Time)}
		if e.Awake.ToEnd { // the period covers the end of the run, even if the node's clock is behind
			p.To = math.Inf(1)
		}
		awake = append(awake, p)
	}
	if m.replacement && len(awake) > 0 {
		return awake[0].From, awake
	}
	return math.Inf(-1), awake
}

// measuredEnd returns the time at which the measurement ends. The streams must have ended.
//
// The runner learns of the exit of a Job only with a delay, so w.end is later than the real end. measuredEnd therefore
// takes the last exit in the journals of the Jobs, or time 0 if the run waits for no Job, and adds the experiment's Duration.
// It falls back to w.end in version v1alpha1, and if the journal of a Job's pod does not show the end of all its programs.
func (w *watcher) measuredEnd() time.Time {
	last := w.origin()
	for _, m := range w.current {
		if !m.workload.Finishes || w.Experiment.HasFixedLength() {
			continue
		}
		exited := false
		for _, e := range m.entries {
			exited = exited || e.Exit != nil
			if e.Exit != nil && e.Time.After(last) {
				last = e.Time.Add(time.Millisecond) // programs round the times of their samples
			}
		}
		if !exited || !m.finished() || len(m.workload.Unsupervised) > 0 {
			return w.end
		}
	}
	if end := last.Add(w.Experiment.Duration); w.Experiment.Judged && end.Before(w.end) {
		return end
	}
	return w.end
}

// origin is time 0 of the results. A run of version v1alpha1 without a Planet has no timeline.
func (w *watcher) origin() time.Time { return cmp.Or(w.start, w.began) }

// judgeDisturbance compares the probes with their target RTTs, and measures the disturbance between from and the end of the run.
// It has four sources: waits for a CPU, stalls of pods, packets that the agents released late, and probes that were far
// from their target (deviant). It adds a finding if the limit is exceeded.
func (w *watcher) judgeDisturbance(from time.Time, target rtt.Timeline, probes []rtt.Pod) {
	seconds := func(t time.Time) float64 { return t.Sub(w.origin()).Seconds() }
	// The pods compete for CPUs while they start, which is no part of the measurement.
	ready := w.began.Add(w.ahead + w.ready)
	meter := disturbance.NewMeter(max(seconds(from), seconds(ready)), seconds(w.record.End))
	for _, m := range w.members {
		for _, c := range m.cpuWaits {
			meter.Add(disturbance.CPU, m.name+"/"+c.container, seconds(c.end.Add(-c.period)), seconds(c.end), c.waited.Seconds(), c.period.Seconds())
		}
		for _, e := range m.entries {
			if stalled := e.Stalled.Seconds(); stalled > 0 {
				meter.Add(disturbance.Stall, m.name+"/"+e.Container, seconds(e.Time)-stalled, seconds(e.Time), stalled, stalled)
			}
		}
	}
	if w.Experiment.Sidecar {
		for _, m := range w.current { // the criterion exit judges the deleted pods
			expectedFrom, awake := m.awakePeriods(seconds)
			meter.AddStalls(m.name, expectedFrom, awake)
		}
	}
	for _, p := range w.planet.periods {
		meter.Add(disturbance.Late, p.node, seconds(p.from), seconds(p.to), float64(p.late), float64(p.packets))
	}
	target.Observe = func(p *rtt.Pair, s sidecar.Sample, deviant bool) {
		bad := 0.0
		if deviant {
			bad = 1
		}
		for _, pod := range []string{p.From, p.To} {
			meter.Add(disturbance.Probes, pod, seconds(s.Sent), seconds(s.Sent.Add(min(s.RTT, time.Minute))), bad, 1)
		}
	}
	w.record.Network = rtt.Compare(target, probes)
	w.record.Disturbance = meter.Report()
	// If the programs alone (CPU waits and stalls) exceed the limit, the run misses the criterion Disturbance.
	// If the limit is exceeded only with late packets and deviant probes, the run misses the criterion for late packets,
	// which the experiment may have waived.
	if ofPrograms := meter.ReportOf(disturbance.CPU, disturbance.Stall); ofPrograms.Share > disturbance.Limit {
		cause := w.record.Disturbance
		if w.latePacketsCriterion() != manifest.Disturbance { // the late packets are waived, so the message must not blame them
			cause = ofPrograms
		}
		w.record.AddFinding(manifest.Disturbance, "%v; %s", cause, disturbanceFix)
	} else if w.record.Disturbance.Share > disturbance.Limit {
		w.record.AddFinding(w.latePacketsCriterion(), "%v; %s", w.record.Disturbance, disturbanceFix)
	}
	w.judgeLatePackets()
}

// latePacketsCriterion returns the criterion that late packets miss. Since v1alpha4, that is Delay if the experiment
// accepts Delay. Such an experiment tolerates inexact delays, and still rejects programs that waited for a CPU or stood still.
func (w *watcher) latePacketsCriterion() manifest.Criterion {
	if w.Experiment.DelayWaivesLatePackets && w.Experiment.Accepts(manifest.Delay) {
		return manifest.Delay
	}
	return manifest.Disturbance
}

const disturbanceFix = "use fewer pods, or machines with more CPUs and less other load"

// judgeLatePackets rejects a run whose packets were steadily late, which need not disturb any single second.
func (w *watcher) judgeLatePackets() {
	if c := w.planet.total; c.Late > max(disturbance.AllowedLate, c.Packets*disturbance.LatePercent/100) {
		w.record.AddFinding(w.latePacketsCriterion(), "the network emulation released %d of %d packets late, and the limit is %d %%; %s",
			c.Late, c.Packets, disturbance.LatePercent, disturbanceFix)
	}
}

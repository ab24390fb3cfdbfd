package plan

import (
	"fmt"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/etcdtune"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// longer and shorter are the tolerance of etcd's timers. The timers that follow from a new measurement may be a quarter
// longer than the decided timers, or half as long, without a warning. A round-trip time varies that much within a day.
const (
	longer  = 1.25
	shorter = 0.5
)

// etcd decides etcd's timers, the host on which the cluster is initialised (First), and etcd's leader. An existing
// cluster keeps First, and without redecide also its timers and its leader. If the earlier First or leader is not a
// control plane any more, the best measured host replaces it.
func (d *decider) etcd() {
	in := etcdtune.Input{
		Heartbeat: d.inv.Cluster.Etcd.Heartbeat, Election: d.inv.Cluster.Etcd.Election, AcceptSlow: d.inv.Cluster.Etcd.AcceptSlow,
	}
	for _, h := range d.inv.With(inventory.ControlPlane) {
		in.Members = append(in.Members, etcdtune.Member{Host: h.Name, Site: h.Site, Fsync: d.observed.Hosts[h.Name].Fsync})
		d.out.ControlPlanes = append(d.out.ControlPlanes, h.Name)
	}
	for _, p := range d.observed.Pairs {
		in.Pairs = append(in.Pairs, etcdtune.Pair{A: p.From, B: p.To, P50: p.P50, P99: p.P99, Probes: p.Probes})
	}
	in.Running = !d.addsControlPlane()
	r := etcdtune.Evaluate(in)
	d.out.EtcdHeartbeat, d.out.EtcdElection = r.Heartbeat, r.Election
	d.out.First, d.out.Leader = r.Leader, r.Leader
	d.checkEtcd(r)
	if d.earlier == nil {
		return
	}
	if slices.Contains(d.out.ControlPlanes, d.earlier.First) {
		d.out.First = d.earlier.First
	}
	if d.redecide {
		return
	}
	d.keepTimers(r)
	if slices.Contains(d.out.ControlPlanes, d.earlier.Leader) {
		d.out.Leader = d.earlier.Leader
	}
}

// addsControlPlane reports whether etcd gets a member that the earlier decisions lack.
func (d *decider) addsControlPlane() bool {
	if d.earlier == nil {
		return true
	}
	return slices.ContainsFunc(d.out.ControlPlanes, func(name string) bool { return !slices.Contains(d.earlier.ControlPlanes, name) })
}

// checkEtcd adds the verdicts of etcdtune. If etcd stays as it is, a refusal becomes a warning, because the existing
// cluster runs regardless of a new measurement.
func (d *decider) checkEtcd(r etcdtune.Result) {
	unchanged := !d.redecide && !d.addsControlPlane()
	if unchanged && len(d.observed.Pairs) == 0 {
		return // nothing was measured, and no measurement is needed
	}
	for _, v := range r.Verdicts {
		if unchanged {
			v.Level = min(v.Level, etcdtune.Warn)
		}
		d.verdicts = append(d.verdicts, v)
	}
}

// keepTimers keeps the earlier timers. It warns if the inventory sets other timers, or if the timers that follow from
// the measurement r have drifted from the earlier timers.
func (d *decider) keepTimers(r etcdtune.Result) {
	old := d.earlier
	d.out.EtcdHeartbeat, d.out.EtcdElection = old.EtcdHeartbeat, old.EtcdElection
	wanted := d.inv.Cluster.Etcd
	wantsOtherHeartbeat := wanted.Heartbeat > 0 && wanted.Heartbeat != old.EtcdHeartbeat
	wantsOtherElection := wanted.Election > 0 && wanted.Election != old.EtcdElection
	measured := r.Worst.A != "" // at least one pair of control planes was measured
	drifted := measured && (hasDrifted(old.EtcdHeartbeat, r.Heartbeat) || hasDrifted(old.EtcdElection, r.Election))
	if wantsOtherHeartbeat || wantsOtherElection || drifted {
		d.warn(fmt.Sprintf("etcd has a heartbeat of %s and an election timeout of %s, and now %s and %s would be chosen",
			old.EtcdHeartbeat, old.EtcdElection, r.Heartbeat, r.Election),
			"kubeinit apply --redecide")
	}
}

// hasDrifted reports whether the timer now is outside the tolerance around the decided timer.
func hasDrifted(decided, now time.Duration) bool {
	return float64(now) > longer*float64(decided) || float64(now) < shorter*float64(decided)
}

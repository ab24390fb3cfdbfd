package nodeagent

import (
	"context"
	"encoding/json"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/planetmesh/planetmesh/testbed/agent/kube"
	"github.com/planetmesh/planetmesh/testbed/planetapi"
	"github.com/planetmesh/planetmesh/testbed/report"
)

// maxReport leaves a margin below the 256 KiB that Kubernetes allows for the annotations of an object.
const maxReport = 200 << 10

// reporter writes the agent's Lease: at once after a change, and at each interval while it enforces anything.
type reporter struct {
	self    Identity
	client  *kube.Client
	log     *slog.Logger
	started time.Time
	changed chan struct{} // makes run write the Lease at once

	// mu guards the parts of the next report. The keys of planets, meters and counters are the UIDs of Planets.
	mu        sync.Mutex
	planets   map[string]report.Planet
	meters    map[string]func() planetapi.Counters // read the current counters from the enforcers
	counters  map[string]planetapi.Counters        // the last results of meters
	addresses map[string][]string
	rtts      map[netip.Addr]time.Duration
}

func newReporter(self Identity, client *kube.Client, log *slog.Logger) *reporter {
	return &reporter{
		self: self, client: client, log: log, started: time.Now().UTC(), changed: make(chan struct{}, 1),
		planets: make(map[string]report.Planet), meters: make(map[string]func() planetapi.Counters), counters: make(map[string]planetapi.Counters),
	}
}

// add registers meter, which returns the packet counters of a Planet. Each call of set for that Planet calls meter, in the
// goroutine of set's caller.
func (r *reporter) add(uid string, meter func() planetapi.Counters) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.meters[uid] = meter
}

// remove forgets the counters of a deleted Planet.
func (r *reporter) remove(uid string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.meters, uid)
	delete(r.counters, uid)
}

// set replaces the report of a Planet, and reads the Planet's counters. If p is nil, set removes the report but keeps the
// counters. New drops and a changed state are reported at once. Other new figures wait for the next interval.
func (r *reporter) set(uid string, p *report.Planet) {
	r.mu.Lock()
	meter := r.meters[uid]
	r.mu.Unlock()
	counters := meter()
	r.mu.Lock()
	defer r.mu.Unlock()
	if counters.Dropped != r.counters[uid].Dropped {
		offer(r.changed, struct{}{})
	}
	if counters != (planetapi.Counters{}) { // counters that are all zero are not reported
		r.counters[uid] = counters
	}
	old, had := r.planets[uid]
	var isNews bool
	if p == nil {
		delete(r.planets, uid)
		isNews = had
	} else {
		r.planets[uid] = *p
		isNews = !had || !sameState(old, *p)
	}
	if isNews {
		offer(r.changed, struct{}{})
	}
}

// sameState reports whether two reports of a Planet differ at most in the details of their slow pairs, which are the
// pairs of sites whose real RTT exceeds the target.
func sameState(a, b report.Planet) bool {
	return a.Revision == b.Revision && a.Problem == b.Problem && a.Overload == b.Overload && len(a.SlowPairs) == len(b.SlowPairs)
}

// setAddresses replaces report.Report.Addresses.
func (r *reporter) setAddresses(addresses map[string][]string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !maps.EqualFunc(addresses, r.addresses, slices.Equal) {
		r.addresses = addresses
		offer(r.changed, struct{}{})
	}
}

// setRTTs replaces report.Report.RTTs.
func (r *reporter) setRTTs(rtts map[netip.Addr]time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.rtts = rtts
	offer(r.changed, struct{}{})
}

// run writes the Lease until ctx ends. After an error, it tries again a second later.
func (r *reporter) run(ctx context.Context) {
	for {
		r.mu.Lock()
		next := report.Report{
			Started: r.started, Time: time.Now().UTC(),
			Planets: maps.Clone(r.planets), Counters: maps.Clone(r.counters), RTTs: r.rtts, Addresses: r.addresses,
		}
		r.mu.Unlock()
		var again <-chan time.Time
		if err := r.write(ctx, next); err != nil && ctx.Err() == nil {
			r.log.Error("cannot report to the controller; trying again", "error", err)
			again = time.After(time.Second)
		} else if len(next.Planets) > 0 {
			again = time.After(report.Interval)
		}
		select {
		case <-ctx.Done():
			return
		case <-again:
		case <-r.changed:
		}
	}
}

// write creates or updates the Lease, with next in its annotation.
func (r *reporter) write(ctx context.Context, next report.Report) error {
	ctx, cancel := context.WithTimeout(ctx, report.Interval)
	defer cancel()
	// Kubernetes deletes the Lease with the pod that owns it.
	lease := metav1.PartialObjectMetadata{
		TypeMeta: metav1.TypeMeta{APIVersion: kube.Leases.GroupVersion().String(), Kind: "Lease"},
		ObjectMeta: metav1.ObjectMeta{
			Name: r.self.Node, Annotations: map[string]string{report.Annotation: encode(next)},
			OwnerReferences: []metav1.OwnerReference{{APIVersion: "v1", Kind: "Pod", Name: r.self.Pod, UID: types.UID(r.self.PodUID)}},
		},
	}
	return kube.Patch(ctx, r.client, kube.Target{Resource: kube.Leases, Namespace: planetapi.Namespace, Name: r.self.Node}, types.ApplyPatchType, lease)
}

// encode returns the report as JSON. It shortens the lists of slow pairs in r.Planets until the text fits into maxReport.
func encode(r report.Report) string {
	for limit := planetapi.MaxSlowPairs; ; limit /= 2 {
		for uid, p := range r.Planets {
			p.SlowPairs = p.SlowPairs[:min(limit, len(p.SlowPairs))]
			r.Planets[uid] = p
		}
		text, _ := json.Marshal(r) // the types of a report always have an encoding
		if len(text) <= maxReport || limit == 0 {
			return string(text)
		}
	}
}

package path

import (
	"time"
)

// A modem or a carrier's NAT may stop passing one UDP flow, probes included, for as long as that flow is kept alive.
// An address that has answered before is therefore also probed from a second source port, which is another flow.

// stuckAfter is how long an address is silent before that: longer than a restart of the peer takes.
const stuckAfter = 10 * time.Second

// probeAroundStuckFlow makes sure that a peer without a direct UDP path is probed from a second port. The tries follow
// the budget of any address that is not validated.
func (pe *peer) probeAroundStuckFlow(now time.Time) {
	p := pe.prober
	if p.cfg.SecondPort == nil || pe.direct() && pe.path.kind() <= kindSecondPort || pe.idleInLargeMesh(now) {
		return
	}
	var latest *address
	for _, a := range pe.addresses {
		switch {
		case a.kind() != kindDirect || !a.validated && !a.fromPreviousRun():
		case a.alive():
			return
		case latest == nil || a.lastReply.After(latest.lastReply):
			latest = a
		}
	}
	if latest == nil || now.Sub(latest.lastReply) < stuckAfter || now.Sub(latest.created) < stuckAfter ||
		!p.allowed(Candidate{Via: latest.via, Source: latest.source}) {
		return
	}
	second := p.cfg.SecondPort(pe.id, latest.via.Addr())
	if second.IsValid() && pe.find(second) == nil {
		pe.forget(func(a *address) bool { return a.kind() == kindSecondPort }) // to an earlier address
		pe.probeVia(second, nil, pe.relaySearch.attempts, now)
	}
}

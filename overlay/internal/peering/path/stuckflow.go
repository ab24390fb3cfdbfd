package path

import (
	"time"
)

// A modem or a carrier's NAT may stop passing one UDP flow, probes included, for as long as that flow is kept alive.
// An address that has answered before is therefore also probed from a second source port, which is another flow.

// stuckAfter is how long an address must be silent before a second port is tried. A restart of the peer takes less
// time.
const stuckAfter = 10 * time.Second

func (pe *peer) probeAroundStuckFlow(now time.Time) {
	p := pe.prober
	hasUDPPath := pe.direct() && pe.path.kind() <= kindSecondPort
	if p.cfg.SecondPort == nil || hasUDPPath {
		return
	}
	var last *address // the direct address that answered last
	for _, a := range pe.addresses {
		hasAnswered := a.validated || a.fromPreviousRun()
		switch {
		case a.kind() != kindDirect || !hasAnswered: // Only a direct flow that has worked can be stuck.
		case a.alive():
			return
		case last == nil || a.lastReply.After(last.lastReply):
			last = a
		}
	}
	patience := pe.spacedIfUnused(stuckAfter, now)
	if last == nil || now.Sub(last.lastReply) < patience || now.Sub(last.created) < patience ||
		!p.allowed(Candidate{Via: last.via, Source: last.source}) {
		return
	}
	second := p.cfg.SecondPort(pe.id, last.via.Addr())
	if second.IsValid() && pe.find(second) == nil {
		// Any existing path from a second port leads to an earlier address.
		pe.forget(func(a *address) bool { return a.kind() == kindSecondPort })
		pe.probeVia(second, nil, pe.relaySearch.attempts, now)
	}
}

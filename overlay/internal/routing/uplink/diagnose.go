package uplink

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// diagnoseAfter is how long a peer is probed without an answer before the status names the route. Five probes take 15 s.
const diagnoseAfter = 15 * time.Second

// warnUnreached updates the warning about peers that were never reached and have an endpoint in a prefix of the mesh.
// The route into the overlay would capture the packets for such an endpoint, so the peer depends on a bypass route.
func (f *Failover) warnUnreached(peersAlive map[trust.GatewayID]bool, now time.Time) {
	facts := f.cfg.Host.Facts()
	var texts []string
	for _, r := range f.cfg.Registry.All() {
		alive, isPeer := peersAlive[r.ID]
		if !isPeer || alive || f.validatedAddr(r.ID).IsValid() {
			delete(f.silent, r.ID)
			continue
		}
		if f.silent[r.ID].IsZero() {
			f.silent[r.ID] = now
		}
		timedOut := now.Sub(f.silent[r.ID]) >= diagnoseAfter
		if text := f.diagnose(r, facts, timedOut); text != "" {
			texts = append(texts, text)
		}
	}
	slices.Sort(texts)
	f.cfg.Report.Warn(check.SilentGateways, strings.Join(texts, " · "))
}

// diagnose says why a peer with an endpoint inside a prefix of the mesh may be unreachable: either the peer does not answer
// through its bypass route, or no route outside the mesh leads to the peer. The result is empty if the peer's address is not
// the cause. timedOut says that the peer has been probed for diagnoseAfter.
func (f *Failover) diagnose(r *record.Record, facts hostnet.Facts, timedOut bool) string {
	c := r.Chain.Certificate
	for _, e := range r.Endpoints {
		a := e.Addr().Unmap()
		route, bypassed := facts.BypassFor(a)
		switch {
		case bypassed && !timedOut:
			return ""
		case bypassed:
			return fmt.Sprintf("gateway %s of site %s does not answer at %v through %v: let udp pass there in both directions, or name the router that leads there: ip route add %v via ROUTER",
				c.Gateway, c.Site, e, route, a)
		case f.cfg.Discovery.InsideMesh(a) && !facts.IsConnectedOrHostRouted(a) && len(facts.BypassTo(cidr.Host(a))) == 0:
			return fmt.Sprintf("gateway %s of site %s is at %v, inside of a prefix of the mesh, and no other route of this host leads there; fix: ip route add %v via ROUTER",
				c.Gateway, c.Site, e, a)
		}
	}
	return ""
}

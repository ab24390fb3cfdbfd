package membership

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/admission/ca"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

// Gateways take a prefix that is in no record for released, and soon let its packets follow the default route. So the old
// holder of a moving prefix is told to renew only after the record of the new holder has that prefix.

// recordPoll is how often awaitNewHolder looks for that record.
const recordPoll = 20 * time.Millisecond

// awaitNewHolder returns an error while the gateway id must keep a prefix that its next grants lack. It waits for the record
// of a new holder that is up.
func (s *Service) awaitNewHolder(ctx context.Context, i *ca.Issuer, id trust.GatewayID, next []netip.Prefix) error {
	old, ok := s.registry.Get(id)
	if !ok {
		return nil
	}
	lost := cidr.Difference(old.Chain.Certificate.Prefixes(), next)
	if len(lost) == 0 {
		return nil
	}
	holders := slices.DeleteFunc(i.Members(), func(m ca.Member) bool {
		return m.Site == old.Chain.Certificate.Site || len(cidr.Intersect(m.Prefixes, lost)) == 0
	})
	ctx, cancel := context.WithTimeout(ctx, 2*peerapi.Timeout)
	defer cancel()
	for {
		holder, isAwaited := s.awaitedHolder(holders, lost)
		if !isAwaited {
			return nil
		}
		isUp := holder == s.self.ID || s.peers.Alive(holder)
		if !isUp || !loop.Sleep(ctx, recordPoll) {
			return fmt.Errorf("it keeps the moving prefixes until %s has published its new certificate", s.registry.NameOf(holder))
		}
	}
}

// awaitedHolder returns a holder to which the ledger grants a part of the prefixes that the record of no holder has.
// A member without a record does not count, because it may never run.
func (s *Service) awaitedHolder(holders []ca.Member, prefixes []netip.Prefix) (trust.GatewayID, bool) {
	for _, m := range holders {
		if r, ok := s.registry.Get(trust.IDOf(s.self.Mesh, m.Identity)); ok {
			prefixes = cidr.Difference(prefixes, r.Chain.Certificate.Prefixes())
		}
	}
	for _, m := range holders {
		id := trust.IDOf(s.self.Mesh, m.Identity)
		if _, hasRun := s.registry.Get(id); hasRun && len(cidr.Intersect(m.Prefixes, prefixes)) > 0 {
			return id, true
		}
	}
	return trust.GatewayID{}, false
}

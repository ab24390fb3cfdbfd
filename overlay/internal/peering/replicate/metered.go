package replicate

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

// A gateway with a metered uplink opens its periodic exchanges itself; unmetered peers open none with it.
const (
	// meteredInterval is the mean time between the exchanges with the regular partner. The longest pause, a quarter more,
	// stays below the idle timeout of a connection, because a handshake costs as much as ten exchanges.
	meteredInterval = 40 * time.Second
	// secondPartnerInterval is the mean time between the additional exchanges with a random peer. They are needed because
	// the regular partner may withhold records.
	secondPartnerInterval = 30 * time.Minute
)

// runMetered opens the periodic exchanges of a gateway with a metered uplink, until ctx ends. It prefers an unmetered
// partner, and keeps a metered partner only while no unmetered peer answers.
func (e *AntiEntropy) runMetered(ctx context.Context) {
	var partner []trust.GatewayID // has at most one element
	for loop.Sleep(ctx, meteredInterval*3/4+rand.N(meteredInterval/2)) {
		if len(partner) == 0 || !e.aliveUnmetered(partner[0]) {
			if other := e.cfg.Registry.Draw(1, e.aliveUnmetered); len(other) > 0 {
				partner = other
			} else if len(partner) == 0 || !e.alive(partner[0]) {
				partner = e.cfg.Registry.Draw(1, e.alive)
			}
		}
		if !e.syncAll(ctx, partner) {
			partner = nil
		}
		if rand.N(secondPartnerInterval) < meteredInterval { // on average once per secondPartnerInterval
			e.syncAll(ctx, e.cfg.Registry.Draw(1, e.alive))
		}
	}
}

// aliveUnmetered reports whether a peer answers, and the peer's own uplink is not metered.
func (e *AntiEntropy) aliveUnmetered(id trust.GatewayID) bool {
	r, ok := e.cfg.Registry.Get(id)
	return ok && r.Capabilities&record.Metered == 0 && e.alive(id)
}

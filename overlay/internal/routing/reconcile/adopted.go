package reconcile

import (
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/wgdev"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// adoptionTime is how long a session of the last run counts as a validated path. A peer that is still up answers a
// probe within seconds.
const adoptionTime = 15 * time.Second

// adoptedSessions are the sessions that the kernel kept while no gateway process ran, or that the previous process had
// before a takeover. The zero value has none.
type adoptedSessions struct {
	until time.Time
	keys  map[trust.ExchangeKey]bool
}

// adoptSessions adopts, for adoptionTime from now, each peer in stats. The last run has validated each of them,
// although a peer without traffic has no handshake.
func adoptSessions(stats map[trust.ExchangeKey]wgdev.PeerStats) adoptedSessions {
	a := adoptedSessions{until: time.Now().Add(adoptionTime), keys: make(map[trust.ExchangeKey]bool)}
	for key := range stats {
		a.keys[key] = true
	}
	return a
}

// Adopt counts the peers with these WireGuard keys as reachable until they are validated, for at most adoptionTime.
// Call it before ApplyFirst.
func (c *Reconciler) Adopt(keys []trust.ExchangeKey) {
	c.adopted = adoptSessions(nil)
	for _, key := range keys {
		c.adopted.keys[key] = true
	}
}

func (a *adoptedSessions) has(key trust.ExchangeKey) bool {
	return a.keys[key] && time.Now().Before(a.until)
}

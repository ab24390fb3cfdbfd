package introduce

import (
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
)

// meteredPause takes the place of maxPause for introductions over a metered uplink that the gateway can do without,
// because it is connected to the mesh. Each costs kilobytes, whether it is answered or not.
const meteredPause = 30 * time.Minute

// meteredAfter is the backoff from which meteredPause applies: after three rounds.
const meteredAfter = 8 * minPause

// meteredRounds thins out the rounds of one loop of introductions.
type meteredRounds struct{ last time.Time } // of the last round that left nothing out

// thin returns the paths of a round, without those over metered uplinks once the backoff has reached meteredAfter.
func (m *meteredRounds) thin(i *Introducer, backoff time.Duration, paths []via.Path) []via.Path {
	if backoff < meteredAfter || time.Since(m.last) >= meteredPause || i.cfg.Self.Expired() {
		m.last = time.Now()
		return paths
	}
	connected := make(map[netip.AddrPort]bool) // metered peers that answer, perhaps through a relay
	for _, r := range i.cfg.Registry.All() {
		switch {
		case !i.cfg.Peers.Alive(r.ID):
		case i.cfg.Registry.Metered(i.cfg.Self.ID):
			return nil
		case r.Capabilities&record.Metered != 0:
			at, _, _ := i.cfg.Peers.EndpointsOf(r.ID)
			connected[at] = true
		}
	}
	return slices.DeleteFunc(paths, func(to via.Path) bool { return connected[to.Name()] })
}

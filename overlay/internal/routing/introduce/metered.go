package introduce

import (
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
)

// meteredPause replaces maxPause for the introductions over a metered uplink that are not essential, because the
// gateway is connected to the mesh. Each introduction costs kilobytes, whether it is answered or not.
const meteredPause = 30 * time.Minute

// meteredAfter is the backoff from which meteredPause applies: after three rounds.
const meteredAfter = 8 * minPause

// meteredRounds limits the metered introductions of one loop.
type meteredRounds struct {
	last time.Time // time of the last round that left nothing out
}

// filter returns the paths that a round dials. Once the backoff has reached meteredAfter, only one round in each
// meteredPause dials all paths, unless this gateway's certificate has expired. The other rounds dial nothing if this
// gateway is metered and any peer answers. Otherwise they leave out the metered peers that answer.
func (m *meteredRounds) filter(i *Introducer, backoff time.Duration, paths []via.Path) []via.Path {
	if backoff < meteredAfter || time.Since(m.last) >= meteredPause || i.cfg.Self.Expired() {
		m.last = time.Now()
		return paths
	}
	connected := make(map[netip.AddrPort]bool) // metered peers that answer, perhaps through a relay
	for _, r := range i.cfg.Registry.All() {
		switch {
		case !i.cfg.Peers.Alive(r.ID): // A peer that is down is no reason to leave anything out.
		case i.cfg.Registry.Metered(i.cfg.Self.ID):
			return nil
		case r.Capabilities&record.Metered != 0:
			at, _, _ := i.cfg.Peers.EndpointsOf(r.ID)
			connected[at] = true
		}
	}
	return slices.DeleteFunc(paths, func(to via.Path) bool { return connected[to.Name()] })
}

package discovery

import (
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
)

// recentOutage is how long names and seeds are tried often after a peer has stopped answering. Package path has the
// same limit for addresses.
const recentOutage = time.Hour

// InRecentOutage reports whether this gateway should try its seeds often, because a peer has recently stopped answering.
func (s *Service) InRecentOutage() bool {
	return slices.ContainsFunc(s.cfg.Registry.All(), func(r *record.Record) bool {
		return s.cfg.Peers.Knows(r.ID) && !s.cfg.Registry.Intermittent(r) && s.recentlyLost(r)
	})
}

// recentlyLost reports whether a gateway has been unreachable for less than recentOutage. On a metered uplink the
// result is always false, because each attempt costs money.
func (s *Service) recentlyLost(r *record.Record) bool {
	_, alive, since := s.cfg.Peers.Liveness(r.ID)
	if since.IsZero() {
		since = s.started
	}
	return !alive && s.cfg.Self.Now().Sub(since) < recentOutage && !s.cfg.Registry.Metered(s.cfg.Self.ID)
}

// isolated reports whether no peer answers.
func (s *Service) isolated() bool {
	for _, alive := range s.cfg.Peers.All() {
		if alive {
			return false
		}
	}
	return true
}

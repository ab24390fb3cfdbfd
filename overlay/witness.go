package overlay

import (
	"context"

	"github.com/planetmesh/planetmesh/overlay/internal/trust"
)

// In a large mesh others watch a gateway only while they send it packets. The one that stands by
// for it always does, and tells all of them of its end.

// lost is told of every gateway that ceases to answer while it is watched.
func (s *siblings) lost(id GatewayID) {
	if r, ok := s.registry.book.Get(id); ok && s.registry.large() && sameSite(r.Chain, *s.self.current.Load()) {
		select {
		case s.gone <- id:
		default: // the others find out by themselves
		}
	}
}

// witnessed is how many ends may wait to be told.
const witnessed = 4

func (s *siblings) witness(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case id := <-s.gone:
			if b, err := trust.EncodeTestimony(id, s.self.id); err == nil {
				s.tellAll(b, handOverPause)
			}
		}
	}
}

package ctl

import (
	"context"

	"github.com/planetmesh/planetmesh/overlay/core"
)

// Names are the host names of all sites.
type Names struct {
	Version int              `json:"version"`
	Sites   []core.SiteNames `json:"sites"`         // ascending by zone
	Map     core.PrefixMap   `json:"map,omitempty"` // the mapped LANs of this gateway
}

func (s *Server) names(ctx context.Context, _ None) (Names, error) {
	return Names{Version: Version, Sites: s.Names(ctx), Map: s.Map}, nil
}

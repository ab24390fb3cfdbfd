package ctl

import (
	"context"
	"net/http"

	"github.com/planetmesh/planetmesh/overlay"
)

// Names are the host names of all sites.
type Names struct {
	Version int                 `json:"version"`
	Sites   []overlay.SiteNames `json:"sites"`         // ascending by zone
	Map     overlay.PrefixMap   `json:"map,omitempty"` // of this gateway
}

const pathNames = "/v1/names"

func (s *Server) names(r *http.Request) (any, error) {
	return Names{Version: Version, Sites: s.Names(r.Context()), Map: s.Map}, nil
}

// Names lists the host names of all sites.
func (c *Client) Names(ctx context.Context) (out Names, err error) {
	return out, c.do(ctx, http.MethodGet, pathNames, nil, &out)
}

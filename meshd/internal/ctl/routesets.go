package ctl

import (
	"context"
	"fmt"
	"io"
	"net/http"

	"github.com/planetmesh/planetmesh/meshd/internal/routeset"
)

// RouteSetRequest is a set that routeset.Parse has accepted. Its name is sent in the path.
type RouteSetRequest routeset.Set

func (q *RouteSetRequest) encode(path string) (string, any) {
	return withName(path, q.Name), map[string]any{"announce": q.Announce, "lan": q.LAN}
}

func (q *RouteSetRequest) decode(r *http.Request) error {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return bodyError(err)
	}
	set, err := routeset.Parse(r.PathValue("name"), body)
	*q = RouteSetRequest(set)
	return err
}

func (s *Server) listSets(context.Context, None) (RouteSets, error) {
	return RouteSets{Version: Version, RouteSets: s.RouteSets.List()}, nil
}

func (s *Server) getSet(_ context.Context, name Name) (RouteSet, error) {
	for _, set := range s.RouteSets.List() {
		if set.Name == string(name) {
			return RouteSet{Version: Version, Status: set}, nil
		}
	}
	return RouteSet{}, fmt.Errorf("%q: %w", name, routeset.ErrUnknown)
}

func (s *Server) putSet(ctx context.Context, req RouteSetRequest) (RouteSet, error) {
	set := routeset.Set(req)
	changed, err := s.RouteSets.Put(ctx, set)
	return RouteSet{Version: Version, Status: routeset.Status{Set: set}, Changed: &changed}, err
}

// deleteSet deletes a route set, and answers with its last content.
func (s *Server) deleteSet(ctx context.Context, name Name) (RouteSet, error) {
	was, err := s.getSet(ctx, name)
	if err != nil {
		return RouteSet{}, err
	}
	return was, s.RouteSets.Delete(ctx, string(name))
}

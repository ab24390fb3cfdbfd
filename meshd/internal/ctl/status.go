package ctl

import (
	"context"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/core"
)

// trustStatus returns the status of the mesh with the root CA, which is all that the checks in checks.go need.
func (s *Server) trustStatus() Status {
	out := Status{Status: s.Mesh.Status()}
	if s.Trust != nil {
		out.RootCA = new(s.Trust.RootCA())
	}
	return out
}

// status returns the whole status: trustStatus with the origins of routes, the route sets, the attachments and s.Warnings.
func (s *Server) status() Status {
	out := s.trustStatus()
	out.Routes = s.annotateRoutes(out.Routes)
	out.RouteSets = s.RouteSets.List()
	if s.Attachments != nil {
		out.Attachments = s.Attachments()
	}
	if s.Warnings != nil {
		more := s.Warnings()
		// The mesh shares its snapshots between callers, so both slices are copied before they grow.
		out.Findings = slices.Concat(out.Findings, more)
		out.Warnings = slices.Clone(out.Warnings)
		for _, f := range more {
			if !f.Note {
				out.Warnings = append(out.Warnings, f.String())
			}
		}
	}
	return out
}

// Status returns the answer to GET /v1/status.
func (s *Server) Status() Status { return s.status() }

func (s *Server) routes(context.Context, None) (Routes, error) {
	status := s.Mesh.Status()
	routes := s.annotateRoutes(status.Routes)
	if routes == nil {
		routes = []core.RouteStatus{} // [] in JSON, and not null
	}
	out := Routes{Version: Version, Routes: routes, Conflicts: status.Conflicts, Refused: status.Refused, Unreachable: status.Unreachable, Pools: status.Pools}
	if s.Known != nil {
		out.Known = s.Known()
	}
	return out, nil
}

// carrier is a Mesh that knows the active gateway of a local prefix. If several gateways of a site announce a prefix,
// other sites send its packets only to the active gateway. The API calls that gateway the carrier.
type carrier interface{ Carrier(netip.Prefix) string }

// annotateRoutes returns routes with the active gateway in Carrier. For a route that this gateway announces, it also
// appends to Why the setting that causes the announcement, as s.Origin names it.
func (s *Server) annotateRoutes(routes []core.RouteStatus) []core.RouteStatus {
	mesh, knowsCarrier := s.Mesh.(carrier)
	if s.Origin == nil && !knowsCarrier {
		return routes
	}
	out := slices.Clone(routes) // snapshots are shared and must not be changed
	for i, r := range out {
		if knowsCarrier {
			out[i].Carrier = r.Gateway
		}
		if !r.Local {
			continue
		}
		if knowsCarrier {
			out[i].Carrier = mesh.Carrier(r.Prefix)
		}
		if s.Origin == nil {
			continue
		}
		if origin := s.Origin(r.Prefix); origin != "" {
			out[i].Why += " (" + origin + ")"
		}
	}
	return out
}

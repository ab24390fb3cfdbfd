package overlaytest

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"testing/synctest"

	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// The World knows which gateways run and which paths the network allows, so it knows what each gateway should see. The
// functions here compare that with the views of the gateways. Unlike an invariant, such a comparison may fail for a while
// after a fault, so tests repeat it until it succeeds.

// compareViews returns an error unless the running gateways of each connected group have identical and complete views.
func (w *World) compareViews() error {
	for _, group := range w.connectedGroups() {
		if err := w.compareGroup(group); err != nil {
			return err
		}
	}
	return nil
}

// connectedGroups returns the running gateways, grouped by bidirectional reachability. Two gateways are also in one
// group if they are connected only through other gateways.
func (w *World) connectedGroups() [][]*Gateway {
	var groups [][]*Gateway
	seen := make(map[*Gateway]bool)
	running := w.Running()
	for _, g := range running {
		if seen[g] {
			continue
		}
		seen[g] = true
		group := []*Gateway{g}
		for i := 0; i < len(group); i++ { // breadth-first search: the group grows within the loop
			for _, other := range running {
				if !seen[other] && w.connected(group[i], other) {
					seen[other] = true
					group = append(group, other)
				}
			}
		}
		groups = append(groups, group)
	}
	return groups
}

// connected reports whether packets pass in both directions between two gateways.
func (w *World) connected(a, b *Gateway) bool {
	return w.network.Connected(a.host.addr, b.host.addr) && w.network.Connected(b.host.addr, a.host.addr)
}

// hasDirectPath reports whether two gateways can find a direct path.
func (w *World) hasDirectPath(a, b *Gateway) bool {
	return w.connected(a, b) && natsAllowDirectPath(a, b)
}

// hasPath reports whether two gateways can find a path to each other, either directly or through gateway 0 as a relay.
func (w *World) hasPath(a, b *Gateway) bool {
	if w.hasDirectPath(a, b) {
		return true
	}
	relay := w.gateways[0]
	canRelay := a != relay && b != relay && relay.mesh != nil
	return canRelay && w.hasDirectPath(a, relay) && w.hasDirectPath(relay, b)
}

// compareGroup checks that the gateways of one connected group hold the same records, have routes to each other, and
// agree about the owner of each prefix. It skips gateways that have lied. Records come first, because they are the
// cheapest to compare.
func (w *World) compareGroup(group []*Gateway) error {
	group = slices.DeleteFunc(slices.Clone(group), func(g *Gateway) bool { return g.lied })
	if len(group) == 0 {
		return nil
	}
	first := group[0]
	want := first.inside.Summary()
	for _, g := range group[1:] {
		if g.inside.Summary() != want {
			return fmt.Errorf("%s and %s hold different records: %s", first.Name, g.Name, w.difference(first, g))
		}
	}
	owners := make(map[netip.Prefix]trust.GatewayID) // the peer to which the gateways so far route each prefix
	announced := make([][]core.Route, len(w.gateways))
	for _, g := range group {
		announced[g.Index] = g.mesh.Routes()
	}
	for _, g := range group {
		if err := w.checkComplete(g, group, announced); err != nil {
			return err
		}
		for _, r := range g.inside.Desired().Routes {
			if other, seen := owners[r.Prefix]; seen && other != r.Peer {
				return fmt.Errorf("%s reaches %v through %s, another gateway does not", g.Name, r.Prefix, r.Name)
			}
			owners[r.Prefix] = r.Peer
		}
	}
	return nil
}

// checkComplete returns an error if g has a path to a gateway of the group, but gets no answer from that gateway or
// lacks a route to one of its prefixes. announced has the routes of each gateway, by index.
func (w *World) checkComplete(g *Gateway, group []*Gateway, announced [][]core.Route) error {
	routes := make(map[netip.Prefix]string) // the site to which g routes each prefix
	for _, r := range g.inside.Desired().Routes {
		routes[r.Prefix] = r.Site
	}
	for _, other := range group {
		if other == g || !w.hasPath(g, other) {
			continue
		}
		if !g.inside.Answers(other.inside.ID()) {
			return fmt.Errorf("%s gets no answer from %s", g.Name, other.Name)
		}
		for _, r := range announced[other.Index] {
			if other.Site != g.Site && routes[r.Prefix] != other.Site {
				return fmt.Errorf("%s has no route to %v of %s", g.Name, r.Prefix, other.Name)
			}
		}
	}
	return nil
}

// difference names a record that two gateways do not agree about.
func (w *World) difference(a, b *Gateway) string {
	theirs := make(map[trust.GatewayID]*record.Record)
	for _, r := range b.inside.Records() {
		theirs[r.ID] = r
	}
	for _, r := range a.inside.Records() {
		other := theirs[r.ID]
		delete(theirs, r.ID)
		switch name := r.Chain.Certificate.Gateway; {
		case other == nil:
			return fmt.Sprintf("only the first has %s (%s)", name, r.ID.Short())
		case other.BodyHash != r.BodyHash:
			return fmt.Sprintf("%s is at %v and %v", name, r.Order(), other.Order())
		}
	}
	// The remaining records are those that only b has. The lowest ID is named, so that the message is repeatable.
	for _, id := range slices.SortedFunc(maps.Keys(theirs), func(a, b trust.GatewayID) int { return slices.Compare(a[:], b[:]) }) {
		return fmt.Sprintf("only the second has %s (%s)", theirs[id].Chain.Certificate.Gateway, id.Short())
	}
	return "none any more" // the gateways have converged since the caller compared them
}

// Aware checks failure detection. It returns nil if every running gateway considers exactly those
// gateways alive that run and are connected with it, else an error that names a wrong view.
func (w *World) Aware() error {
	synctest.Wait()
	for _, g := range w.Running() {
		for _, other := range w.gateways {
			neverStarted := other.id == (trust.GatewayID{})
			if other == g || other.lied || neverStarted {
				continue
			}
			shouldAnswer := other.mesh != nil && w.hasPath(g, other)
			if answers := g.inside.Answers(other.id); answers != shouldAnswer {
				return fmt.Errorf("%s considers %s alive: %v", g.Name, other.Name, answers)
			}
		}
	}
	return nil
}

// Rerouted checks failover. It returns an error if a route still leads to a stopped gateway although a running gateway
// announces the same prefix.
func (w *World) Rerouted() error {
	synctest.Wait()
	running := w.Running()
	announced := make(map[netip.Prefix]bool) // the prefixes of the running gateways
	dead := make(map[trust.GatewayID]*Gateway)
	for _, g := range w.gateways {
		if g.mesh == nil {
			dead[g.id] = g
			continue
		}
		for _, r := range g.mesh.Routes() {
			announced[r.Prefix] = true
		}
	}
	for _, g := range running {
		for _, r := range g.inside.Desired().Routes {
			if owner := dead[r.Peer]; owner != nil && announced[r.Prefix] {
				return fmt.Errorf("%s reaches %v through %s, which does not run", g.Name, r.Prefix, owner.Name)
			}
		}
	}
	return nil
}

// Active returns the gateway to which gateway 0 routes a prefix of another site, or nil if gateway 0 has no such route.
// At a site with two gateways, that is the active gateway, and the other gateway is the standby.
func (w *World) Active(p netip.Prefix) *Gateway {
	for _, r := range w.gateways[0].inside.Desired().Routes {
		for _, g := range w.gateways {
			if r.Prefix == p && g.id == r.Peer {
				return g
			}
		}
	}
	return nil
}

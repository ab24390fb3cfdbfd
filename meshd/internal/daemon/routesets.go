package daemon

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/planetmesh/planetmesh/meshd/internal/routeset"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// This file implements ctl.RouteSetStore.

// Put stores a route set under its name and applies it, completely or not at all. It
// reports whether that changed anything.
func (g *gateway) Put(ctx context.Context, set routeset.Set) (changed bool, err error) {
	unlock, err := g.lock(ctx)
	if err != nil {
		return false, err
	}
	defer unlock()
	old := g.current.Load()
	i, found := findSet(old.sets, set.Name)
	if found && old.sets[i].Equal(set) && old.refused[set.Name] == nil {
		return false, nil // the same set is stored and in effect
	}
	sets := slices.Clone(old.sets)
	if found {
		sets[i] = set
	} else {
		sets = slices.Insert(sets, i, set)
	}
	// The change is refused if the new set does not fit, or if it would put another set out of effect.
	next := g.plan(old.conf, sets, set.Name)
	if err := errors.Join(next.refused[set.Name], next.breaks(old)); err != nil {
		return false, err
	}
	// A set can have LAN routes, whose next hops are hosts in this site's LANs. The mesh checks only the routes that are
	// not installed yet.
	installed := routeset.LAN(old.accepted)
	added := slices.DeleteFunc(slices.Clone(set.LAN), func(r core.LANRoute) bool { return slices.Contains(installed, r) })
	if err := g.mesh.CheckLANRoutes(added); err != nil {
		return false, &routeset.Error{Name: set.Name, Err: err}
	}
	return true, g.commitLocked(ctx, old, next, fmt.Sprintf("route set %s announces %v", set.Name, set.Announce))
}

// Delete removes a route set, or returns routeset.ErrUnknown.
func (g *gateway) Delete(ctx context.Context, name string) error {
	unlock, err := g.lock(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	old := g.current.Load()
	i, found := findSet(old.sets, name)
	if !found {
		return fmt.Errorf("%q: %w", name, routeset.ErrUnknown)
	}
	next := g.plan(old.conf, slices.Delete(slices.Clone(old.sets), i, i+1), "")
	if err := next.breaks(old); err != nil {
		return fmt.Errorf("without route set %s: %w", name, err)
	}
	return g.commitLocked(ctx, old, next, "route set "+name+" is deleted")
}

// List returns all route sets, sorted by name.
func (g *gateway) List() []routeset.Status {
	p := g.current.Load()
	out := make([]routeset.Status, len(p.sets))
	for i, s := range p.sets {
		out[i].Set = s
		if err := p.refused[s.Name]; err != nil {
			out[i].Problem = err.Error()
		}
	}
	return out
}

// commitLocked applies next, stores its route sets on disk, and writes event to the audit log. If the sets cannot be
// stored, it rolls back to old. The caller holds the lock of g.
func (g *gateway) commitLocked(ctx context.Context, old, next *plan, event string) error {
	ctx = context.WithoutCancel(ctx) // a client that disconnects must not leave a partial change
	if err := g.attachments.Apply(ctx, next.desired()); err != nil {
		return err
	}
	if err := routeset.Save(g.store, next.sets); err != nil {
		return errors.Join(err, g.attachments.Apply(ctx, old.desired()))
	}
	g.lostSets.Store(nil)
	g.current.Store(next)
	g.mesh.Trust().Audit(core.EventConfigured, g.mesh.Self().Gateway, event)
	return nil
}

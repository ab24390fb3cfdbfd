package overlay

import (
	"errors"
	"fmt"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/record"
	"github.com/planetmesh/planetmesh/overlay/internal/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/wire"
)

// mergeRevocations takes in the epochs and revocations that others know, on disk before they are acted on.
// What is right is acted on also if something else is not, or the disk is full: it is never news again.
func (g *registry) mergeRevocations(raws [][]byte) error {
	fresh, err := g.storeRevocations(raws)
	g.heedRevocations(fresh)
	return err
}

func (g *registry) storeRevocations(raws [][]byte) (fresh [][]byte, err error) {
	for _, raw := range raws {
		add := func(raw []byte) (bool, error) { return g.revocations.Add(raw, g.self.now()) }
		if len(raw) > 0 && raw[0] == byte(wire.Epoch) {
			add = g.extend
		}
		news, bad := add(raw)
		if bad != nil {
			g.count("revocation.refused")
			if !errors.Is(bad, trust.ErrSignature) { // as that of one that has overtaken its epoch
				g.refused("", "%v", bad)
			}
			err = fmt.Errorf("revocation: %w", bad)
			break
		}
		if news {
			fresh = append(fresh, raw)
		}
	}
	if len(fresh) > 0 {
		err = errors.Join(err, g.saveRevocations())
	}
	return fresh, err
}

func (g *registry) extend(epoch []byte) (fresh bool, err error) {
	if fresh, err = g.self.root.Extend(epoch); fresh {
		g.log.Warn("the recovery secret has replaced the authority", "epoch", g.self.root.Epoch())
		g.decided(EventRecovered, "", "", "authority %d counts from now on", g.self.root.Epoch())
	} else if errors.Is(err, trust.ErrFork) {
		g.warn("fork", "meshd recover ran twice with one secret, and the mesh is split: the gateways of one part must join the other with tickets")
	}
	return fresh, err
}

func (g *registry) heedRevocations(fresh [][]byte) {
	if len(fresh) == 0 {
		return
	}
	for _, r := range g.book.All() {
		if r.ID != g.self.id && g.revocations.Revoked(r.Chain) {
			g.gone(r.ID)
		}
	}
	if g.revoked != nil {
		g.revoked(fresh)
	}
}

func (g *registry) saveRevocations() error {
	g.saving.Lock()
	defer g.saving.Unlock()
	revocations := g.revocations.Raw() // first: each has its epoch then
	if epochs := g.self.root.Epochs(); len(epochs) > 0 {
		if err := saveList(g.self.store, fileEpochs, epochs); err != nil {
			return err
		}
	}
	return saveList(g.self.store, fileRevocations, revocations)
}

// issues reports whether a record is of a gateway that can certify this one.
func (g *registry) issues(r *record.Record) bool { return g.issuesAny(r) && g.kin(r) }

// issuesAny is the same for any organisation.
func (g *registry) issuesAny(r *record.Record) bool {
	return r.Issues && r.Chain.Delegation.Epoch == g.self.root.Epoch() && !g.revocations.Revoked(r.Chain)
}

// issuers are those records, by name.
func (g *registry) issuers() []*record.Record {
	all := slices.DeleteFunc(g.book.All(), func(r *record.Record) bool { return !g.issues(r) })
	slices.SortFunc(all, byName)
	return all
}

func namesOf(records []*record.Record) (names []string) {
	for _, r := range records {
		names = append(names, r.Chain.Certificate.Gateway)
	}
	return names
}

// succession is a gateway that was replaced and has introduced itself, and the record that it has to see.
type succession struct {
	of GatewayID
	by *record.Record
}

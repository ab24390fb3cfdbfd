package enrol

import (
	"errors"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/meshdb"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// Joined is core.Joined. A store that cannot be read counts as not joined; Join then reports the error.
func Joined(store meshtypes.Store, t *trust.Ticket, now func() time.Time) (meshtypes.JoinResult, bool) {
	self, err := state.Load(readOnly{store}, now)
	if err != nil || t == nil || self.Mesh != t.Root.ID() {
		return meshtypes.JoinResult{}, false
	}
	chain := self.Chain()
	// The first gateway of an organisation signs its own certificate, which names no ticket.
	foundedByTicket := t.SitePrefix != "" && chain.Delegation.Organisation == t.Site
	if chain.Certificate.Ticket != t.ID && !foundedByTicket {
		return meshtypes.JoinResult{}, false
	}
	if db, err := meshdb.Read(self); err != nil || db.Revocations.Revoked(chain) {
		return meshtypes.JoinResult{}, false
	}
	return resultOf(self.Root, chain.Certificate), true
}

// readOnly is a store whose lock another process may hold.
type readOnly struct{ meshtypes.Store }

func (readOnly) Save(string, []byte) error { return errors.ErrUnsupported }
func (readOnly) Delete(string) error       { return errors.ErrUnsupported }

// Existing returns the gateway in a store, which may be running.
func Existing(store meshtypes.Store) (meshtypes.JoinResult, bool) {
	self, err := state.Load(readOnly{store}, time.Now)
	if err != nil {
		return meshtypes.JoinResult{}, false
	}
	return resultOf(self.Root, self.Certificate()), true
}

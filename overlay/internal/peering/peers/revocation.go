package peers

import (
	"errors"
	"fmt"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/wire"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/internal/support/telemetry"
)

// A certificate is revoked if any of three sources says so:
//
//   - Registry.revocations has the signed revocations that the gateways replicate.
//   - Registry.archive has the revocations that stay in force here, but are not replicated. These are the expired
//     revocations of identities, whose certificates could otherwise still be renewed within state.RenewalGrace, and the
//     revocations that a revoked issuing key has signed.
//   - The signer list of the certificate's organisation can revoke the issuing key (signerlists.go).
//
// New epochs of the root CA arrive in the same lists as revocations.

// Revoked reports whether a certificate is revoked.
func (g *Registry) Revoked(chain trust.Chain) bool {
	return g.revocations.Revoked(chain) || g.archive.Revoked(chain) || g.SignerListOf(chain.Delegation).Revokes(chain)
}

// RevocationsAgainst returns the signed revocations of a certificate.
func (g *Registry) RevocationsAgainst(chain trust.Chain) [][]byte {
	return append(g.revocations.Against(chain), g.archive.Against(chain)...)
}

// RevokedUntil reports whether a target is revoked under the delegation d, and the revocation lasts at least as long as a
// certificate that expires at end.
func (g *Registry) RevokedUntil(d *trust.Delegation, kind trust.RevocationKind, target []byte, end time.Time) bool {
	return g.revocations.Outlasts(d, kind, target, end)
}

// RevocationsUnder returns the revocations that the root CA or d's organisation has signed in d's epoch.
func (g *Registry) RevocationsUnder(d *trust.Delegation) []*trust.Revocation {
	return g.revocations.Under(d)
}

// ExpiredRevocationsUnder is RevocationsUnder for the revocations of identities that expired less than state.RenewalGrace ago.
func (g *Registry) ExpiredRevocationsUnder(d *trust.Delegation) []*trust.Revocation {
	return g.archive.Under(d)
}

// resendArchivedRevocations sends the archived revocations of a member to the mesh if the member has a valid certificate
// in spite of them. The issuer of that certificate must have forgotten the revocations.
func (g *Registry) resendArchivedRevocations(r *record.Record) {
	if g.archive.Revoked(r.Chain) && !g.revocations.Revoked(r.Chain) && r.ValidAt(g.self.Now()) {
		g.listener.RevocationsAdded(g.archive.Against(r.Chain))
	}
}

// OrganisationRemoved reports whether an organisation of this name was removed, under any root CA key.
func (g *Registry) OrganisationRemoved(name string) bool {
	return g.revocations.Names(trust.RevokeOrganisation, []byte(name))
}

// Revocations returns all signed revocations. The caller may reorder the slice.
func (g *Registry) Revocations() [][]byte { return g.revocations.Raw() }

// RevocationSummary is a hash of all revocations.
func (g *Registry) RevocationSummary() [32]byte { return g.revocations.Digest() }

// MergeRevocations is StoreRevocations and then EnforceRevocations. Valid entries are enforced even if a later entry
// is invalid or the disk is full, because no later call would return those entries as new.
func (g *Registry) MergeRevocations(raws [][]byte) error {
	fresh, err := g.StoreRevocations(raws)
	g.EnforceRevocations(fresh)
	return err
}

// StoreRevocations verifies revocations and CA epochs up to the first invalid entry, and stores and returns the new entries.
func (g *Registry) StoreRevocations(raws [][]byte) (fresh [][]byte, err error) {
	for _, raw := range raws {
		added, invalid := g.addRevocationOrEpoch(raw)
		if invalid != nil {
			g.report.Count("revocation.refused")
			// ErrSignature is not reported, because a valid entry that arrives before its epoch causes that error too.
			if !errors.Is(invalid, trust.ErrSignature) {
				g.report.Refuse("", "%v", invalid)
			}
			err = fmt.Errorf("revocation: %w", invalid)
			break
		}
		if added {
			fresh = append(fresh, raw)
		}
	}
	if len(fresh) == 0 {
		return nil, err
	}
	return fresh, errors.Join(err, g.saveRevocations())
}

// addRevocationOrEpoch verifies and adds one revocation or CA epoch, and reports whether the entry is new.
func (g *Registry) addRevocationOrEpoch(raw []byte) (fresh bool, err error) {
	if len(raw) == 0 || raw[0] != byte(wire.Epoch) {
		return g.revocations.Add(raw, g.self.Now())
	}
	fresh, err = g.self.Root.Extend(raw)
	if fresh {
		g.report.Log.Warn("root CA key replaced with the recovery secret", "epoch", g.self.Root.Epoch())
		g.report.Audit(telemetry.Recovered, "", "", "authority %d is the root CA from now on", g.self.Root.Epoch())
	} else if errors.Is(err, trust.ErrFork) {
		g.report.Warn("fork", "meshd recover ran twice with one secret, and the mesh is split: the gateways of one part must join the other with tickets")
	}
	return fresh, err
}

// EnforceRevocations takes the result of StoreRevocations, and reports the revoked gateways and the new entries to the listener.
func (g *Registry) EnforceRevocations(fresh [][]byte) {
	if len(fresh) == 0 {
		return
	}
	for _, r := range g.book.All() {
		if r.ID != g.self.ID && g.Revoked(r.Chain) {
			g.listener.GatewayRemoved(r.ID)
		}
	}
	g.listener.RevocationsAdded(fresh)
}

// FlushRevocations repeats a failed write. When it returns nil, all revocations and epochs merged before are on disk.
func (g *Registry) FlushRevocations() error {
	g.revocationsSaveMu.Lock()
	defer g.revocationsSaveMu.Unlock()
	return g.self.Flush()
}

// saveRevocations stores the revocations and epochs, and the archive if it has changed. A failed write is retried later.
func (g *Registry) saveRevocations() error {
	g.revocationsSaveMu.Lock()
	defer g.revocationsSaveMu.Unlock()
	files := []state.File{{Name: state.FileRevocations, Data: state.EncodeList(g.revocations.Raw())}}
	if digest := g.archive.Digest(); digest != g.archiveSaved {
		files = append(files, state.File{Name: state.FileExpiredRevocations, Data: state.EncodeList(g.archive.Raw())})
		g.archiveSaved = digest
	}
	return g.self.SaveOrRetry(files...)
}

// loadRevocations reads the archived and the replicated revocations of the last run.
func (g *Registry) loadRevocations() error {
	if err := g.loadRevocationFile(state.FileExpiredRevocations); err != nil {
		return err
	}
	g.archiveSaved = g.archive.Digest()
	return g.loadRevocationFile(state.FileRevocations)
}

// loadRevocationFile verifies and adds the entries of one file, up to the first invalid entry.
func (g *Registry) loadRevocationFile(name string) error {
	raws, err := state.LoadList(g.self.Store, name)
	for _, raw := range raws {
		if _, err := g.revocations.Add(raw, g.self.Now()); err != nil {
			return g.self.Tolerate(name, fmt.Errorf("%s: %w: %w", name, err, state.ErrCorrupt))
		}
	}
	return g.self.Tolerate(name, err)
}

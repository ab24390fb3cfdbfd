package trustdb

import (
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/wire"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/internal/support/telemetry"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// Revocations says which certificates are revoked. Safe for concurrent use.
//
// A certificate is revoked if any of three sources says so:
//
//   - replicated has the signed revocations that the gateways replicate.
//   - archive has the revocations that stay in force here, but are not replicated. These are the expired
//     revocations of identities, whose certificates could otherwise still be renewed within state.RenewalGrace, and the
//     revocations that a revoked issuing key has signed.
//   - The signer list of the certificate's organisation can revoke the issuing key (signerlists.go).
//
// New epochs of the root CA arrive in the same lists as revocations.
type Revocations struct {
	self     *state.Identity
	report   *telemetry.Reporter
	listener Listener
	signers  *SignerLists

	replicated *trust.Revocations
	archive    *trust.Revocations // see state.FileExpiredRevocations

	saveMu       sync.Mutex // guards archiveSaved; keeps an older version of a file from being written last
	archiveSaved [32]byte   // the digest of state.FileExpiredRevocations
}

// Revoked reports whether a certificate is revoked.
func (v *Revocations) Revoked(chain trust.Chain) bool {
	return v.replicated.Revoked(chain) || v.archive.Revoked(chain) || v.signers.Of(chain.Delegation).Revokes(chain)
}

// KeyRevoked reports whether the signer list of a delegation's organisation revokes the key of that delegation.
func (v *Revocations) KeyRevoked(d *trust.Delegation) bool {
	return v.signers.Of(d).KeyRevoked(d.IssuingKey())
}

// Against returns the signed revocations of a certificate.
func (v *Revocations) Against(chain trust.Chain) [][]byte {
	return append(v.replicated.Against(chain), v.archive.Against(chain)...)
}

// RevokedUntil reports whether a target is revoked under the delegation d, and the revocation lasts at least as long as a
// certificate that expires at end.
func (v *Revocations) RevokedUntil(d *trust.Delegation, kind trust.RevocationKind, target []byte, end time.Time) bool {
	return v.replicated.Outlasts(d, kind, target, end)
}

// Under returns the revocations that the root CA or d's organisation has signed in d's epoch.
func (v *Revocations) Under(d *trust.Delegation) []*trust.Revocation {
	return v.replicated.Under(d)
}

// ExpiredUnder is Under for the revocations of identities that expired less than state.RenewalGrace ago.
func (v *Revocations) ExpiredUnder(d *trust.Delegation) []*trust.Revocation {
	return v.archive.Under(d)
}

// ResendArchived sends the archived revocations of a member to the mesh if the member has a valid certificate
// in spite of them. The issuer of that certificate must have forgotten the revocations.
func (v *Revocations) ResendArchived(r *record.Record) {
	if v.archive.Revoked(r.Chain) && !v.replicated.Revoked(r.Chain) && r.ValidAt(v.self.Now()) {
		v.listener.RevocationsAdded(v.archive.Against(r.Chain))
	}
}

// OrganisationRemoved reports whether an organisation of this name was removed, under any root CA key.
func (v *Revocations) OrganisationRemoved(name string) bool {
	return v.replicated.Names(trust.RevokeOrganisation, []byte(name))
}

// All returns all signed revocations. The caller may reorder the slice.
func (v *Revocations) All() [][]byte { return v.replicated.Raw() }

// Summary is a hash of all revocations.
func (v *Revocations) Summary() [32]byte { return v.replicated.Digest() }

// Merge is Store and then Enforce. Valid entries are enforced even if a later entry
// is invalid or the disk is full, because no later call would return those entries as new.
func (v *Revocations) Merge(raws [][]byte) error {
	fresh, err := v.Store(raws)
	v.Enforce(fresh)
	return err
}

// Store verifies revocations and CA epochs up to the first invalid entry, and stores and returns the new entries.
func (v *Revocations) Store(raws [][]byte) (fresh [][]byte, err error) {
	for _, raw := range raws {
		added, invalid := v.addRevocationOrEpoch(raw)
		if invalid != nil {
			v.report.Count("revocation.refused")
			// ErrSignature is not reported, because a valid entry that arrives before its epoch causes that error too.
			if !errors.Is(invalid, trust.ErrSignature) {
				v.report.Refuse("", "%v", invalid)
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
	return fresh, errors.Join(err, v.save())
}

// addRevocationOrEpoch verifies and adds one revocation or CA epoch, and reports whether the entry is new.
func (v *Revocations) addRevocationOrEpoch(raw []byte) (fresh bool, err error) {
	if len(raw) == 0 || raw[0] != byte(wire.Epoch) {
		return v.replicated.Add(raw, v.self.Now())
	}
	fresh, err = v.self.Root.Extend(raw)
	if fresh {
		v.report.Log.Warn("root CA key replaced with the recovery secret", "epoch", v.self.Root.Epoch())
		v.report.Audit(meshtypes.EventRecovered, "", "", "authority %d is the root CA from now on", v.self.Root.Epoch())
	} else if errors.Is(err, trust.ErrFork) {
		v.report.Warn(check.Fork,
			"meshd recover ran twice with one secret, and the mesh is split: the gateways of one part must join the other with tickets")
	}
	return fresh, err
}

// Enforce takes the result of Store, and reports the revoked certificates and the new entries to the listener.
func (v *Revocations) Enforce(fresh [][]byte) {
	if len(fresh) == 0 {
		return
	}
	v.listener.CertificatesRevoked(v.Revoked)
	v.listener.RevocationsAdded(fresh)
}

// Expire drops the expired revocations. The records that they concern must have expired before.
func (v *Revocations) Expire(now time.Time) { v.replicated.Expire(now) }

// Flush repeats a failed write. When it returns nil, all revocations and epochs merged before are on disk.
func (v *Revocations) Flush() error {
	v.saveMu.Lock()
	defer v.saveMu.Unlock()
	return v.self.Flush()
}

// save stores the revocations and epochs, and the archive if it has changed. A failed write is retried later.
func (v *Revocations) save() error {
	v.saveMu.Lock()
	defer v.saveMu.Unlock()
	files := []state.File{{Name: state.FileRevocations, Data: state.EncodeList(v.replicated.Raw())}}
	if digest := v.archive.Digest(); digest != v.archiveSaved {
		files = append(files, state.File{Name: state.FileExpiredRevocations, Data: state.EncodeList(v.archive.Raw())})
		v.archiveSaved = digest
	}
	return v.self.SaveOrRetry(files...)
}

// load reads the archived and the replicated revocations of the last run.
func (v *Revocations) load() error {
	if err := v.loadFile(state.FileExpiredRevocations); err != nil {
		return err
	}
	v.archiveSaved = v.archive.Digest()
	return v.loadFile(state.FileRevocations)
}

// ReadStored returns the replicated revocations of the last run, including those that have expired since.
func (v *Revocations) ReadStored() (record.Revocations, error) {
	raws, err := state.LoadList(v.self.Store, state.FileRevocations)
	stored := trust.NewRevocations(v.self.Root)
	for _, raw := range raws {
		_, _ = stored.Add(raw, time.Time{}) // load has verified the entries. At the zero time, none has expired.
	}
	return stored, err
}

// loadFile verifies and adds the entries of one file, up to the first invalid entry.
func (v *Revocations) loadFile(name string) error {
	raws, err := state.LoadList(v.self.Store, name)
	for _, raw := range raws {
		if _, err := v.replicated.Add(raw, v.self.Now()); err != nil {
			return v.self.Tolerate(name, fmt.Errorf("%s: %w: %w", name, err, state.ErrCorrupt))
		}
	}
	return v.self.Tolerate(name, err)
}

// revocationFiles are the files that say which members are revoked.
var revocationFiles = []string{state.FileRevocations, state.FileExpiredRevocations, state.FileSignerLists}

// Lost reports whether this gateway has lost revocations. Any peer may be revoked then, so no peer gets a
// tunnel (peers.Table.States).
func (v *Revocations) Lost() bool { return v.self.Awaits(revocationFiles...) }

// Restored stores the revocations that peers have supplied, and ends Lost.
func (v *Revocations) Restored() {
	v.signers.save()

	v.saveMu.Lock()
	v.archiveSaved = v.archive.Digest()
	_ = v.self.SaveOrRetry( // The status warns until the files are written.
		state.File{Name: state.FileRevocations, Data: state.EncodeList(v.replicated.Raw())},
		state.File{Name: state.FileExpiredRevocations, Data: state.EncodeList(v.archive.Raw())},
	)
	v.saveMu.Unlock()

	v.self.Restored(append([]string{state.FileLedger}, revocationFiles...)...)
}

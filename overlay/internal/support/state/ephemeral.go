package state

import (
	"errors"
	"fmt"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// CheckEphemeral returns an error that matches ErrEmpty if c is ephemeral and has expired, because its gateway must join again.
// The check allows no clock skew. A gateway that passes it at the start therefore has trust.EphemeralTolerance to renew.
func CheckEphemeral(c *trust.Certificate, now time.Time) error {
	if !c.Ephemeral || !now.After(c.NotAfter) {
		return nil
	}
	return fmt.Errorf("the certificate of ephemeral member %s expired %s: %w", c.Gateway, c.NotAfter.Format(time.RFC3339), ErrEmpty)
}

// LockForJoin locks a store for joining a mesh with the ticket t. The result depends on what the store holds:
//
//   - No gateway: joined is nil.
//   - An ephemeral member of the same mesh, if it has expired or t is another ephemeral ticket: LockForJoin empties the
//     store, and joined is nil.
//   - A gateway that has joined with t, if t is reusable or ephemeral: joined is the certificate of that gateway.
//   - Any other gateway: the error is ErrExists.
func LockForJoin(store meshtypes.Store, t *trust.Ticket, now time.Time) (joined *trust.Certificate, unlock func() error, _ error) {
	unlock, emptyErr := LockEmpty(store)
	if !errors.Is(emptyErr, ErrExists) {
		return nil, unlock, emptyErr
	}
	unlock, err := store.Lock()
	if err != nil {
		return nil, nil, err
	}
	raw, loadErr := store.Load(FileCertificate)
	c, decodeErr := trust.DecodeCertificate(raw)
	root, rootErr := loadRoot(store)
	isReadable := errors.Join(loadErr, decodeErr, rootErr) == nil
	switch {
	case !isReadable || root.ID() != t.Root.ID(): // the store is damaged, or belongs to another mesh
		err = emptyErr
	case CheckEphemeral(c, now) != nil, // the ephemeral member has expired
		c.Ephemeral && t.Ephemeral && c.Ticket != t.ID: // another ephemeral ticket replaces the member
		c = nil
		err = Forget(store)
	case c.Ticket != t.ID, // the gateway has joined with another ticket
		!t.Reusable() && !t.Ephemeral: // t is for a single use
		err = emptyErr
	}
	if err != nil {
		return nil, nil, errors.Join(err, unlock())
	}
	return c, unlock, nil
}

// Forget replaces the keys of a gateway that does not run, and deletes its certificate.
func Forget(store meshtypes.Store) error {
	files, err := emptyFiles()
	if err != nil {
		return err
	}
	return SaveAtomic(store, files...)
}

// Forget replaces the keys and deletes the certificate of a gateway that is stopping. No later renewal writes them back.
func (s *Identity) Forget() error {
	files, err := emptyFiles()
	if err != nil {
		return err
	}
	return s.Retire(files)
}

// emptyFiles returns the commit that leaves a store without a gateway: new keys, and the deletion of the certificate and of
// the files that belong to the old identity.
func emptyFiles() ([]File, error) {
	keys, err := NewKeys()
	if err != nil {
		return nil, err
	}
	return append(keys.Files(), Deleted(fileSequence), Deleted(FileExports), Deleted(FileSigners), Deleted(FileCertificate)), nil
}

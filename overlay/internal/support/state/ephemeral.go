package state

import (
	"errors"
	"fmt"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// CheckEphemeral returns an error that is ErrEmpty if c is ephemeral and has expired: its gateway must join again.
// It allows no clock skew, so that a gateway that starts has trust.EphemeralTolerance to renew.
func CheckEphemeral(c *trust.Certificate, now time.Time) error {
	if !c.Ephemeral || !now.After(c.NotAfter) {
		return nil
	}
	return fmt.Errorf("the certificate of ephemeral member %s expired %s: %w", c.Gateway, c.NotAfter.Format(time.RFC3339), ErrEmpty)
}

// LockForJoin is LockEmpty, but also accepts a store that holds a gateway which joined with t, if t is reusable or
// ephemeral, and returns its certificate. It empties the store of an ephemeral member of the same mesh that has
// expired, or if t is another ephemeral ticket.
func LockForJoin(store Store, t *trust.Ticket, now time.Time) (joined *trust.Certificate, unlock func() error, _ error) {
	unlock, exists := LockEmpty(store)
	if !errors.Is(exists, ErrExists) {
		return nil, unlock, exists
	}
	unlock, err := store.Lock()
	if err != nil {
		return nil, nil, err
	}
	raw, unreadable := store.Load(FileCertificate)
	c, malformed := trust.DecodeCertificate(raw)
	root, damaged := loadRoot(store)
	switch {
	case errors.Join(unreadable, malformed, damaged) != nil || root.ID() != t.Root.ID():
		err = exists
	case CheckEphemeral(c, now) != nil, c.Ephemeral && t.Ephemeral && c.Ticket != t.ID:
		c, err = nil, Forget(store)
	case c.Ticket != t.ID || !t.Reusable() && !t.Ephemeral:
		err = exists
	}
	if err != nil {
		return nil, nil, errors.Join(err, unlock())
	}
	return c, unlock, nil
}

// Forget replaces the keys of a gateway that does not run, and deletes its certificate.
func Forget(store Store) error {
	files, err := emptyFiles()
	if err != nil {
		return err
	}
	return SaveAtomic(store, files...)
}

// Forget is the function Forget for a gateway that is stopping.
func (s *Identity) Forget() error {
	files, err := emptyFiles()
	if err != nil {
		return err
	}
	return s.Retire(files)
}

func emptyFiles() ([]File, error) {
	keys, err := NewKeys()
	if err != nil {
		return nil, err
	}
	return append(keys.Files(), Deleted(fileSequence), Deleted(FileExports), Deleted(FileSigners), Deleted(FileCertificate)), nil
}

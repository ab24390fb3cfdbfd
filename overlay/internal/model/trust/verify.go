package trust

import (
	"fmt"
	"strings"
	"sync"
	"time"
)

// VerifyDelegation checks that the authority signed d.
func (root *Root) VerifyDelegation(d *Delegation) error {
	if d.Epoch > root.Epoch() {
		return fmt.Errorf("delegation: authority epoch %d is not known: %w", d.Epoch, ErrSignature)
	}
	if root.delegations.has(d.hash) {
		return nil
	}
	if !root.signedByAuthority(d.Epoch, d.object, d.proposal) {
		return fmt.Errorf("delegation: %w", ErrSignature)
	}
	root.delegations.add(d.hash)
	return nil
}

// verifiedCache remembers the hashes of objects whose signatures were valid. It saves work, because the gateways of
// an organisation all present the same delegation. The zero value is empty, and is safe for concurrent use.
type verifiedCache struct {
	mu     sync.Mutex // guards hashes
	hashes map[[32]byte]struct{}
}

// maxVerified is the number of hashes, of 32 bytes each, at which the cache is emptied. A mesh has few delegations.
const maxVerified = 256

func (v *verifiedCache) has(hash [32]byte) bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	_, ok := v.hashes[hash]
	return ok
}

func (v *verifiedCache) add(hash [32]byte) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.hashes == nil || len(v.hashes) >= maxVerified {
		v.hashes = make(map[[32]byte]struct{})
	}
	v.hashes[hash] = struct{}{}
}

// VerifyChain checks everything about a chain: both signatures, that the certificate stays within the
// delegation, that no grant is forbidden, and validity.
func (root *Root) VerifyChain(ch Chain, now time.Time) error {
	if err := root.VerifyChainForm(ch); err != nil {
		return err
	}
	return root.ValidAt(ch, now)
}

// VerifyChainForm makes those checks of VerifyChain that do not depend on the current time.
func (root *Root) VerifyChainForm(ch Chain) error {
	d, c := ch.Delegation, ch.Certificate
	if err := root.VerifyDelegation(d); err != nil {
		return err
	}
	if c.Delegation != d.hash {
		return fmt.Errorf("certificate of %s names another delegation: %w", c.Gateway, ErrChain)
	}
	if !c.object.Verify(root.id, 0, d.Key[:]) { // signature 0 is the only signature of a certificate
		return fmt.Errorf("certificate of %s: %w", c.Gateway, ErrSignature)
	}
	switch {
	case !strings.HasPrefix(c.Site, d.SitePrefix):
		return fmt.Errorf("site %s does not begin with %s: %w", c.Site, d.SitePrefix, ErrChain)
	case c.Permissions&^d.Permissions != 0: // the certificate has a permission that the delegation lacks
		return fmt.Errorf("permissions %#x of %#x: %w", c.Permissions, d.Permissions, ErrChain)
	case c.NotBefore.Before(d.NotBefore), c.NotAfter.After(d.NotAfter), c.NotAfter.Before(c.NotBefore):
		return fmt.Errorf("validity of %s is not within that of its delegation: %w", c.Gateway, ErrChain)
	}
	block := OverlayBlock(root.id)
	for _, g := range c.Grants {
		if err := CheckGrant(g.Prefix, block); err != nil {
			return fmt.Errorf("certificate of %s: %w", c.Gateway, err)
		}
		if !within(g.Prefix, d.Ranges) {
			return fmt.Errorf("grant %v of %s: %w", g.Prefix, c.Gateway, ErrChain)
		}
	}
	return nil
}

// SetOwnDelegation records that this gateway issues certificates under d. ValidAt then skips the check of NotBefore for those
// certificates. A certificate that this gateway issued while its clock was ahead can therefore still be renewed.
func (root *Root) SetOwnDelegation(d *Delegation) { root.issuing.Store(&d.hash) }

// issuesUnder reports whether d is the delegation that was last passed to SetOwnDelegation.
func (root *Root) issuesUnder(d *Delegation) bool {
	own := root.issuing.Load()
	return own != nil && *own == d.hash
}

// AcceptedUntil returns the last time at which peers accept a chain. A certificate ends early if its epoch ends first.
func (root *Root) AcceptedUntil(ch Chain) time.Time {
	end := ch.Certificate.AcceptedUntil()
	if _, epochEnd, _ := root.authority(ch.Delegation.Epoch); !epochEnd.IsZero() && epochEnd.Add(Tolerance).Before(end) {
		return epochEnd.Add(Tolerance)
	}
	return end
}

// ValidAt checks, with the tolerance for clocks, that now lies within the validity of the certificate, and that the
// root CA key behind the chain is still accepted. It checks no signature.
func (root *Root) ValidAt(ch Chain, now time.Time) error {
	c := ch.Certificate
	switch {
	case now.Before(c.NotBefore.Add(-Tolerance)) && !root.issuesUnder(ch.Delegation):
		return fmt.Errorf("certificate of %s begins %s: %w", c.Gateway, c.NotBefore.Format(time.RFC3339), ErrNotYetValid)
	case now.After(c.AcceptedUntil()) && c.Ephemeral:
		return fmt.Errorf("%s, until %s: %w", c.Gateway, c.NotAfter.Format(time.RFC3339), ErrEphemeralExpired)
	case now.After(c.AcceptedUntil()):
		return fmt.Errorf("certificate of %s ended %s: %w", c.Gateway, c.NotAfter.Format(time.RFC3339), ErrExpired)
	case now.After(root.AcceptedUntil(ch)):
		return fmt.Errorf("authority epoch %d of %s ended: %w", ch.Delegation.Epoch, c.Gateway, ErrExpired)
	}
	return nil
}

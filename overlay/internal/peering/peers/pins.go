package peers

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
)

// maxSignerKeys is how many issuing keys of one signer are kept. An ACL outlasts the key that signed it.
const maxSignerKeys = 4

// signer is an issuer whose ACLs this gateway accepts. The root CA can certify any name, so a signer is known by its
// keys. Its record is signed with both its identity key and its issuing key, and so ties a new key to a known key.
type signer struct {
	Listed string   `json:"listed,omitempty"` // its ID in the configuration; empty if strict has pinned it
	ID     string   `json:"id,omitempty"`     // its current ID
	Keys   [][]byte `json:"keys,omitempty"`   // its issuing keys, the current key last
}

// signers is the part of a Registry that has the pins of this gateway: the issuers that its configuration lets sign the ACL.
type signers struct {
	mu      sync.Mutex // guards all below; held while list is written
	limited bool
	lost    bool // the file is damaged, so strict must not pin the issuers of today
	list    []signer
}

func (g *Registry) loadPins() error {
	err := state.LoadJSON(g.self.Store, state.FileSigners, &g.signers.list)
	if err != nil {
		g.signers.list = nil
		g.signers.lost = true
	}
	return g.self.Tolerate(state.FileSigners, err)
}

// LimitSigners accepts ACLs only from this gateway and the listed issuers. Without a list, strict pins the issuers that
// this gateway knows at its first start with strict. Call it once, after Restore.
func (g *Registry) LimitSigners(listed []trust.GatewayID, strict bool) {
	s := &g.signers
	s.mu.Lock()
	stored := s.list
	s.list, s.limited = nil, strict || len(listed) > 0
	for _, id := range listed {
		next := signer{Listed: id.String(), ID: id.String()}
		if i := slices.IndexFunc(stored, func(old signer) bool { return old.Listed == next.Listed }); i >= 0 {
			next = stored[i]
		}
		s.list = append(s.list, next)
	}
	if strict && len(listed) == 0 {
		if s.list = slices.DeleteFunc(slices.Clone(stored), func(old signer) bool { return old.Listed != "" }); len(s.list) == 0 && !s.lost {
			s.list = g.knownIssuers()
		}
	}
	if !slices.EqualFunc(stored, s.list, func(a, b signer) bool { return a.Listed == b.Listed }) {
		g.saveSignersLocked()
	}
	s.mu.Unlock()
	for _, r := range g.book.All() {
		g.followSigner(r)
	}
}

// knownIssuers returns the issuer of this gateway's certificate, and those that have a record here.
func (g *Registry) knownIssuers() []signer {
	list := []signer{{Keys: [][]byte{g.self.Chain().Delegation.Key[:]}}}
	for _, r := range g.Issuers() {
		list = append(list, signer{ID: r.ID.String()})
	}
	return list
}

// followSigner takes the new identity or the new issuing key of a signer from its record.
func (g *Registry) followSigner(r *record.Record) {
	if !r.Issues || !g.SameOrganisation(r) || g.Revoked(r.Chain) {
		return
	}
	g.signers.mu.Lock()
	defer g.signers.mu.Unlock()
	if !g.signers.limited {
		return
	}
	id, key, changed := r.ID.String(), r.Chain.Delegation.Key[:], false
	for i := range g.signers.list {
		switch s := &g.signers.list[i]; {
		case (id == s.ID || id == s.Listed) && !s.has(key):
			s.Keys, changed = append(s.Keys[max(0, len(s.Keys)+1-maxSignerKeys):], key), true
		case id != s.ID && len(s.Keys) > 0 && bytes.Equal(s.Keys[len(s.Keys)-1], key):
			s.ID, changed = id, true
		}
	}
	if changed {
		g.saveSignersLocked()
	}
}

func (s signer) has(key []byte) bool {
	return slices.ContainsFunc(s.Keys, func(known []byte) bool { return bytes.Equal(known, key) })
}

func (g *Registry) saveSignersLocked() {
	b, _ := json.Marshal(g.signers.list)                                 // strings and bytes
	_ = g.self.SaveOrRetry(state.File{Name: state.FileSigners, Data: b}) // the status warns until it is written
}

// maySign reports whether this gateway accepts the ACLs that the key of a delegation signs.
// A document takes the place of the issuers that strict has pinned, and policySigners narrows the document.
func (g *Registry) maySign(d *trust.Delegation) bool {
	list := g.SignerList()
	if list.Excludes(d.IssuingKey()) {
		return false
	}
	return g.pinsPermit(d) || list.HasDocument() && !g.anyListed(func(signer) bool { return true })
}

// isListed reports whether policySigners names the issuer that has the key of a delegation.
func (g *Registry) isListed(d *trust.Delegation) bool {
	return g.anyListed(func(s signer) bool { return s.has(d.Key[:]) })
}

func (g *Registry) anyListed(match func(signer) bool) bool {
	g.signers.mu.Lock()
	defer g.signers.mu.Unlock()
	return slices.ContainsFunc(g.signers.list, func(s signer) bool { return s.Listed != "" && match(s) })
}

// pinsPermit reports whether strict and policySigners permit the key of a delegation.
func (g *Registry) pinsPermit(d *trust.Delegation) bool {
	if own := g.self.IssuingKey(); own != nil && state.PublicKey(own) == d.Key {
		return true
	}
	g.signers.mu.Lock()
	defer g.signers.mu.Unlock()
	return !g.signers.limited || slices.ContainsFunc(g.signers.list, func(s signer) bool { return s.has(d.Key[:]) })
}

// checkSigner refuses the ACL of an issuer that may not sign here, unless that issuer has only signed the current ACL
// again, as every issuer does after a recovery or the revocation of a key.
func (g *Registry) checkSigner(p, have *Policy) error {
	if g.Disowned(p) {
		return fmt.Errorf("the policy is signed by %s, whose key is revoked or is %w; to consent to a takeover, list the ID of that issuer in policySigners", p.By, trust.ErrNotSigner)
	}
	if have.Boundary != nil && p.Boundary == nil && len(p.Replaces) == 0 && g.SignerList().HasDocument() {
		return fmt.Errorf("the policy is signed by %s with release 0.4.0 or older, and lacks the default and the imports; upgrade that issuer, and run meshd apply", p.By)
	}
	if g.maySign(p.Delegation) || have.Raw != nil && p.Text == have.Text && (p.Time.Equal(have.Time) || g.Disowned(have)) {
		return nil
	}
	for _, r := range g.Issuers() {
		if r.Chain.Delegation.Key == p.Delegation.Key {
			return fmt.Errorf("the policy is signed by %s, which may not sign it here; if it may, list its ID %s in policySigners", r.Chain.Certificate.Gateway, r.ID)
		}
	}
	return errors.New("the policy is signed by a key that may not sign it here; run meshd policy set on an issuer in policySigners")
}

// CheckSigners returns an error if a listed signer is not known, or if the stored ACL has another signer.
func (g *Registry) CheckSigners() error {
	if p := g.Policy(); p.Raw != nil && !g.maySign(p.Delegation) {
		return fmt.Errorf("%s has signed the current policy with a key that may not sign it here; check meshd policy show, and run meshd policy set on a permitted issuer; if no such issuer remains, list the ID of an issuer that you trust in policySigners", p.By)
	}
	g.signers.mu.Lock()
	defer g.signers.mu.Unlock()
	for _, s := range g.signers.list {
		if s.Listed != "" && len(s.Keys) == 0 {
			return fmt.Errorf("no issuer of this organisation with the ID %s is known; compare policySigners with .self.id in meshd status --json at that issuer", s.Listed)
		}
	}
	return nil
}

package oracle

import (
	"fmt"
	"slices"
	"time"
)

// keyRevocation is the revocation of the issuing keys of a member.
type keyRevocation struct {
	fact fact
	of   *member
}

// HasHeardAll reports whether an issuer is connected with another issuer, and knows all that the other issuer knows. Only
// then does the revocation of the other issuer's key lose nothing.
func (o *Oracle) HasHeardAll(at, of int) bool {
	a, b := o.member(at), o.member(of)
	return a.settled && b.settled && talk(a, b) && len(a.removals) == 0 && b.memory.minus(a.memory).set().Sign() == 0
}

// KeyRevoked records the revocation of an issuer's keys.
func (o *Oracle) KeyRevoked(at, of int) {
	r := keyRevocation{o.newFact(), o.member(of)}
	o.member(at).learn(r.fact)
	o.revokedKeys = append(o.revokedKeys, r)
}

// wrongSigners describes a revoked signer that m follows, or a peer of m with other signers.
func (o *Oracle) wrongSigners(now time.Time, m *member, known knowledge) string {
	signers := m.view.Signers
	for _, r := range o.revokedKeys {
		reused := slices.ContainsFunc(o.named(r.of.machine), func(other *member) bool { return other != r.of && other.issued })
		if known.has(r.fact) && slices.Contains(signers, r.of.name) && !reused {
			return fmt.Sprintf("%v has the revoked %v as a signer", m, r.of)
		}
	}
	for _, peer := range o.aclPeers(now, m) {
		if !o.isPartner(peer.Machine) && !slices.Equal(peer.Signers, signers) {
			return fmt.Sprintf("%v has the signers %v, and m%d has %v; its warnings: %q", m, signers, peer.Machine, peer.Signers, peer.Warnings)
		}
	}
	return ""
}

// signerBytes is what the signer list may take: three versions for each key, each with all keys and members.
func (o *Oracle) signerBytes() int {
	keys := 0
	for _, m := range o.members {
		if m.issued {
			keys += 1 + len(o.recoveries)
		}
	}
	return 3 * keys * (bytesChange + 100*keys + 16*len(o.members))
}

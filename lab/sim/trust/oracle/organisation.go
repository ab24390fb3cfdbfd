package oracle

import (
	"fmt"
	"net/netip"
	"slices"
	"time"
)

// partner is a second organisation. It has one gateway, whose membership the oracle does not follow.
type partner struct {
	Identity
	delegated  fact
	recoveries int   // how many had run before the delegation
	view       *View // nil: does not run
}

func (p *partner) has(prefix netip.Prefix) bool {
	return p != nil && slices.Contains(p.Prefixes, prefix)
}

// Delegated records that the gateway of the second organisation has joined.
func (o *Oracle) Delegated(at int, id Identity, ok bool) {
	o.partner = &partner{Identity: id, delegated: o.newLedgerFact(), recoveries: len(o.recoveries)}
	if ok {
		o.member(at).learn(o.partner.delegated)
	}
}

// ObservePartner takes the view of the second organisation's gateway; nil if it has stopped.
func (o *Oracle) ObservePartner(v *View) {
	if o.partner.view = v; v != nil {
		o.checkSigner(v)
	}
}

// seesPartner reports whether a gateway and that of the second organisation have each other up.
func (o *Oracle) seesPartner(m *member) bool {
	return o.partner != nil && o.partner.view != nil && connected(m.view, o.partner.view)
}

func connected(a, b *View) bool {
	return a.Part == b.Part && a.Peers[b.ID] == up && b.Peers[a.ID] == up
}

// misroutesPartner describes a gateway that does not route the range of the second organisation to that organisation.
// A gateway never routes its own grant into the mesh.
func (o *Oracle) misroutesPartner(m *member) string {
	if !o.seesPartner(m) {
		return ""
	}
	for _, p := range o.partner.Prefixes {
		if got := m.view.Routes[p]; got != o.partner.Name && !slices.Contains(m.view.Granted, p) {
			return fmt.Sprintf("%v routes %v to %q, and not to %s", m, p, got, o.partner.Name)
		}
	}
	return ""
}

// acl is one version of an ACL. The versions of an organisation form a tree, whose root is the empty text.
type acl struct {
	ofPartner bool
	replaces  string // the ACL that its signer had
	epoch     int    // how many recoveries its signer had followed
}

func (o *Oracle) isPartner(machine int) bool {
	return o.partner != nil && o.partner.view != nil && o.partner.view.Machine == machine
}

func (o *Oracle) viewOf(machine int) *View {
	if o.isPartner(machine) {
		return o.partner.view
	}
	return o.member(machine).view
}

// Signs records that an issuer begins to set an ACL.
func (o *Oracle) Signs(at int, text string) {
	next := acl{ofPartner: o.isPartner(at), replaces: o.viewOf(at).ACL.Text}
	if next.ofPartner {
		next.epoch = o.partner.recoveries
	} else {
		next.epoch = min(o.member(at).epoch, o.epochIn(o.member(at).memory))
	}
	o.acls[text] = next
}

// Signed checks an issuer that has just reported success.
func (o *Oracle) Signed(at int, text string) {
	if v := o.viewOf(at); v != nil && o.outdated(v.ACL.Text, text) {
		o.fail(ACL, "m%d has set %q, and enforces %q", at, text, v.ACL.Text)
	}
}

// checkSigner checks that a gateway has no ACL of another organisation.
func (o *Oracle) checkSigner(v *View) {
	if a, signed := o.acls[v.ACL.Text]; v.ACL.Text != "" && (!signed || a.ofPartner != o.isPartner(v.Machine)) {
		o.fail(ACL, "m%d enforces %q, which its organisation has not signed", v.Machine, v.ACL.Text)
	}
}

// outdated reports whether the ACL later replaces have, and no recovery can have undone that.
func (o *Oracle) outdated(have, later string) bool {
	for later != "" && o.acls[later].epoch == len(o.recoveries) {
		if later = o.acls[later].replaces; later == have {
			return true
		}
	}
	return false
}

// aclPeers returns the gateways that are connected with m, and to which the mesh owes service.
func (o *Oracle) aclPeers(now time.Time, m *member) (peers []*View) {
	for _, other := range o.running() {
		if other != m && connected(m.view, other.view) && o.unserved(now, other) == "" {
			peers = append(peers, other.view)
		}
	}
	if o.seesPartner(m) {
		peers = append(peers, o.partner.view)
	}
	return peers
}

// staleACL describes a peer of m that has not fetched the ACL of m, or that has gone back to an older ACL and does not
// fail closed.
func (o *Oracle) staleACL(now time.Time, m *member) string {
	for _, peer := range o.aclPeers(now, m) {
		if have := peer.ACL.Text; !o.isPartner(peer.Machine) && o.outdated(have, m.view.ACL.Text) {
			return fmt.Sprintf("m%d has %q, and %v has the later %q; its warnings: %q", peer.Machine, have, m, m.view.ACL.Text, peer.Warnings)
		}
		if had := m.witnessed[peer.Machine]; o.outdated(peer.ACL.Text, had) && peer.ACL.Missing == "" {
			return fmt.Sprintf("m%d enforces %q, although %v has seen it with the later %q", peer.Machine, peer.ACL.Text, m, had)
		}
	}
	return ""
}

// witnessACLs records which ACL each gateway of a converged mesh has seen at its peers, and counts the checks.
func (o *Oracle) witnessACLs(now time.Time) {
	for _, m := range o.running() {
		seen := make(map[int]string)
		if o.unserved(now, m) == "" {
			for _, peer := range o.aclPeers(now, m) {
				if seen[peer.Machine] = peer.ACL.Text; peer.ACL != (HeldACL{}) {
					o.Checked[ACL]++
				}
			}
			if o.seesPartner(m) {
				o.Checked[Range]++
			}
		}
		m.witnessed = seen
	}
}

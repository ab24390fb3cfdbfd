package command

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay"
)

// members returns the machines that this issuer has certified for a gateway or a site. A gateway has two, the newest
// last, while a replacement has joined and not run.
func (t *target) members(name string) ([]overlay.Member, error) {
	if err := t.CheckIssuer(); err != nil {
		return nil, err
	}
	all, err := ctl.ListGrants.Do(t.cmd.Context(), t.client, ctl.None{})
	if err != nil {
		return nil, err
	}
	names := memberResolver(all.Members).gateways(name)
	named := slices.DeleteFunc(all.Members, func(m overlay.Member) bool { return !slices.Contains(names, m.Gateway) })
	if len(named) == 0 {
		return nil, cmp.Or(t.notOurs(name), cli.Hint(fmt.Errorf("no member is called %q", name), "meshd grants lists them"))
	}
	return named, nil
}

// notOurs says why an issuer does not know a gateway or a site that its status lists, or returns nil.
func (t *target) notOurs(name string) error {
	for _, p := range peers(t.Status, func(p overlay.PeerStatus) bool { return p.Gateway == name || p.Site == name }) {
		switch {
		case p.State == overlay.PeerRevoked:
			return cli.Hint(fmt.Errorf("%s was removed already; nothing was changed", name), "meshd grants lists the members")
		case p.Organisation != t.Self.Organisation:
			theirs := peers(t.Status, func(o overlay.PeerStatus) bool { return o.Issuer && o.Organisation == p.Organisation })
			return cli.Hint(fmt.Errorf("%s belongs to organisation %s", name, cmp.Or(p.Organisation, t.Mesh.Name)),
				"run this on an issuer of that organisation"+when(len(theirs) > 0, ": "+abbreviate(gatewayNames(theirs))))
		}
	}
	return nil
}

// issuerLosses says what stays on the machine of an issuer that is removed or replaced from here. signer says whether the
// organisation's document lists that issuer.
func (t *target) issuerLosses(gateway string, signer bool) []string {
	key := "Wipe the state directory of " + gateway + " afterwards, because its issuing key stays valid. To revoke that key, use meshd remove --stolen instead."
	if signer {
		key = "The issuing key of " + gateway + " stays a signer. Afterwards wipe that machine's state directory, write a new file with meshd export, delete that key's entry, and run meshd apply FILE."
	}
	return []string{
		when(t.mayHaveRootKeyElsewhere() && !t.MultiParty(), fmt.Sprintf(
			"WARNING: %s may have the only copy of the root CA key. If meshd authority show there says so, first run meshd authority export FILE there.", gateway)),
		key,
	}
}

// strictGateways returns the names of the members of this organisation that have strict.
func (t *target) strictGateways() []string {
	strict := gatewayNames(peers(t.Status, func(p overlay.PeerStatus) bool {
		return p.Strict && p.Organisation == t.Self.Organisation && p.State != overlay.PeerRevoked
	}))
	if t.Self.Strict {
		strict = append(strict, t.Self.Gateway)
	}
	return strict
}

// withoutMembers deletes the names of some members from a list of gateways.
func withoutMembers(gateways []string, members []overlay.Member) []string {
	return slices.DeleteFunc(gateways, func(name string) bool {
		return slices.ContainsFunc(members, func(m overlay.Member) bool { return m.Gateway == name })
	})
}

// currentPolicy returns the policy of this organisation, which is empty if the daemon's release has no policies.
func (t *target) currentPolicy() (overlay.Policy, error) {
	policy, err := ctl.Policy.Do(t.cmd.Context(), t.client, ctl.None{})
	if errors.Is(err, ctl.ErrOldDaemon) {
		return overlay.Policy{}, nil
	}
	return policy, err
}

// isOnlySigner reports whether no other issuer than a gateway can sign the organisation's document.
func isOnlySigner(policy overlay.Policy, gateway string) bool {
	return slices.Equal(policy.SigningIssuers, []string{gateway})
}

// documentFirst is the fix of documentWarning for a change that can wait.
const documentFirst = "First run on the oldest issuer: " + applyFirstDocument

// documentWarning returns the warning for a change of issuers that strict gateways would not follow, or "". The warning
// leaves out the members that the change removes.
func (t *target) documentWarning(policy overlay.Policy, fix string, removed ...overlay.Member) string {
	strict := withoutMembers(t.strictGateways(), removed)
	return when(len(strict) > 0 && len(policy.Signers) == 0,
		"WARNING: this organisation has no document, so after a change of issuers its strict gateways can refuse a new ACL, and then keep their old rules or deny all connections: "+
			abbreviate(strict)+". "+fix)
}

// stolenIssuerFix is what locks out an attacker who has an issuing key.
func stolenIssuerFix(s ctl.Status, gateway string) string {
	if s.MultiParty() {
		return "revoke this organisation from another one, and rejoin under a new name: meshd certificate request --remove --org " + s.Self.Organisation
	}
	return "meshd recover --stolen --without " + gateway
}

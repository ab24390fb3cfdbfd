package fw

import (
	"crypto/sha256"
	"fmt"
)

// digest identifies a desired state. The comment of each rule contains the digest, so comparing the comments shows
// whether a table is as desired. The next process can thus adopt a table without replacing it.
// Each step hashes the previous sum together with some more fields.
func (d Desired) digest() string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%s %d %t %v %v %v %v %v %v %v",
		tableVersion, d.MTU, d.Restrict, d.Prefixes, d.Address, d.Attached, d.Source, d.outbound, d.Ports, d.Unjoined))
	sum = sha256.Sum256(fmt.Append(sum[:], d.Own, d.ErrorSource, d.dns, d.logGroup, d.missing,
		d.AttachedElsewhere, d.Masquerade, d.Gateways, d.Exit, d.ExitClient))
	sum = sha256.Sum256(fmt.Append(sum[:], d.Egress, d.generation, d.Granted, d.Unmapped))
	sum = sha256.Sum256(fmt.Append(sum[:], d.policyDigest, d.reflected, d.hasFlowtable))
	if len(d.KillSwitch.Senders) > 0 {
		sum = sha256.Sum256(fmt.Append(sum[:], d.KillSwitch))
	}
	if len(d.Map) > 0 {
		sum = sha256.Sum256(fmt.Append(sum[:], d.Map, d.ViaLAN))
	}
	if len(d.MeshOnly4)+len(d.MeshOnly6) > 0 {
		sum = sha256.Sum256(fmt.Append(sum[:], d.MeshOnly4, d.MeshOnly6))
	}
	if len(d.PeerSources) > 0 {
		sum = sha256.Sum256(fmt.Append(sum[:], d.PeerSources))
	}
	sum = sha256.Sum256(fmt.Append(sum[:], d.CountTransit, d.CountUntracked, d.CountSources))
	for _, e := range d.Expiries {
		sum = sha256.Sum256(fmt.Append(sum[:], e.At.Unix(), e.Prefixes))
	}
	return fmt.Sprintf("%x", sum[:6])
}

// digestPolicy identifies the ACL. An ACL can be long, so Firewall.Apply calls digestPolicy once and stores the result.
// An ACL that denies nothing adds none of its rules to the table, so all such ACLs have the digest "".
func (d Desired) digestPolicy() string {
	if !d.Policy.Denies() {
		return ""
	}
	sum := sha256.New()
	for f := &d.Policy; f != nil; f = f.Public {
		fmt.Fprint(sum, f.Rules, f.Groups, f.Targets, f.Within, f.Unsynced, f.OutboundRules, f.OutboundTargets)
	}
	if f := d.Policy.FromClients; f != nil {
		fmt.Fprint(sum, f.Rules, f.Groups, f.Targets)
	}
	if f := d.Policy.BesideMesh; f != nil {
		fmt.Fprint(sum, "beside", f.Rules, f.Groups, f.Targets)
	}
	fmt.Fprint(sum, d.OtherSites)
	return fmt.Sprintf("%x", sum.Sum(nil))
}

// tableVersion is an input of the digest. Change it whenever the same desired state results in other rules.
const tableVersion = "17"

// commentPrefix begins the comment of every rule of ours.
const commentPrefix = "planetmesh "

// comment returns the comment of rule n out of the given number of rules.
func comment(digest string, n, of int) string {
	return fmt.Sprintf("%s%s %d/%d", commentPrefix, digest, n, of)
}

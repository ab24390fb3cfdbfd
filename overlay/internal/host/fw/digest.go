package fw

import (
	"crypto/sha256"
	"fmt"
	"slices"
)

// digest identifies a desired state within this process, so that a call that changes nothing builds no rules.
// Each step hashes the previous sum together with some more fields.
func (d Desired) digest() string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%d %t %v %v %v %v %v %v %v",
		d.MTU, d.Restrict, d.Prefixes, d.Address, d.Attached, d.Source, d.outbound, d.Ports, d.Unjoined))
	sum = sha256.Sum256(fmt.Append(sum[:], d.Own, d.ErrorSource, d.dns, d.logGroup, d.missing,
		d.AttachedElsewhere, d.Masquerade, d.Gateways, d.Exit, d.ExitClient))
	sum = sha256.Sum256(fmt.Append(sum[:], d.Egress, d.generation, d.Granted, d.Unmapped))
	sum = sha256.Sum256(fmt.Append(sum[:], d.aclVersion, d.reflected, d.hasFlowtable))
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

// sourcesDigest identifies the fields that decide which sources may enter the overlay. It is the same in the next process.
func (d Desired) sourcesDigest() string {
	sum := sha256.Sum256(fmt.Append(nil, d.Restrict, d.Prefixes, d.Address, d.Attached, d.Exit.Uplinks, d.outbound))
	return fmt.Sprintf("%x", sum[:6])
}

// sameACL reports whether two states have the same rules of the ACL, for the same addresses.
func (d Desired) sameACL(other Desired) bool {
	if !d.Policy.Denies() && !other.Policy.Denies() { // such an ACL adds none of its rules to the table
		return true
	}
	return d.Policy.Equal(other.Policy) && d.Policy.Unsynced == other.Policy.Unsynced && slices.Equal(d.OtherSites, other.OtherSites)
}

// digestSize is the number of bytes in the digest of a chain or rule.
const digestSize = 12

// commentPrefix begins the comment of every rule of ours.
const commentPrefix = "planetmesh "

// comment returns the comment of rule n out of the given number of rules.
func comment(digest string, n, of int) string {
	return fmt.Sprintf("%s%s %d/%d", commentPrefix, digest, n, of)
}

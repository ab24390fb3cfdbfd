package meshtypes

import "net/netip"

// DNSServerStatus is the result of the last probe of a DNS server of this site, for one zone. JSON-stable.
type DNSServerStatus struct {
	Addr netip.AddrPort `json:"addr"`
	// Zone is a granted domain, or SITE.MESH.internal if the gateway serves no domain.
	Zone string `json:"zone"`
	// State is up, down (no reply), refusing (REFUSED), failing (another error), or unknown before the first probe.
	State string `json:"state"`
}

// Exclusion says why a gateway is no longer a member; the values are stable. An excluded gateway announces
// nothing, and needs a new ticket and an empty store to return.
type Exclusion string

// The causes of an exclusion.
const (
	ExcludedRemoved  Exclusion = "removed"  // its certificate was revoked, or it has left
	ExcludedReplaced Exclusion = "replaced" // another machine runs with its name
)

// NATKind is the kind of NAT in front of a gateway; the values are stable.
type NATKind string

// The kinds of NAT, as far as the addresses that peers report tell them apart.
const (
	NATNone      NATKind = "none"      // peers see the gateway's local address
	NATUnknown   NATKind = "unknown"   // there is a NAT; it takes two peers to tell its kind
	NATCone      NATKind = "cone"      // endpoint-independent mapping (RFC 4787): all peers see one address
	NATSymmetric NATKind = "symmetric" // endpoint-dependent mapping: peers behind NATs need a relay
)

// UnreachableStatus names a prefix of another site that has an unreachable route here, so that packets for the
// prefix do not follow the default route.
type UnreachableStatus struct {
	Prefix netip.Prefix `json:"prefix"`
	Site   string       `json:"site"`
	Reason string       `json:"reason"`
}

package meshtypes

// PathRule limits the paths to some peers to one kind, direct or relayed. Without a rule, the gateway probes all paths to
// a peer and uses the best. A rule holds for both directions. A peer that has no permitted
// path is unreachable. JSON-stable.
type PathRule struct {
	// To is the name of a gateway or a site, or "*" for all peers. The most specific rule applies.
	// If the rule for "*" demands a relay, that rule does not apply to the paths to the relays themselves.
	To string `json:"to"`
	// Use is the kind of path; empty means PathUseAuto.
	Use PathUse `json:"use"`
	// Via names the only relay to use, with PathUseRelay; empty means any.
	Via string `json:"via,omitempty"`
}

// PathUse is the kind of path that a PathRule permits.
type PathUse string

// The values of PathRule.Use.
const (
	PathUseAuto   PathUse = "auto"   // the best path of any kind
	PathUseDirect PathUse = "direct" // never a relay or TLS
	PathUseRelay  PathUse = "relay"  // always a relay
)

package natbox

import "cmp"

// Punchable reports whether hosts behind two NATs can get a direct path by hole punching, without guessing ports.
// Each host sends to the public port at which a third host has seen its peer (RFC 5128, section 3.3).
func Punchable(a, b Options) bool { return a.answers(b) || b.answers(a) }

// answers reports whether a packet from the host behind other passes the NAT o, and the answer passes the NAT other.
func (o Options) answers(other Options) bool {
	hasOnePublicPort := func(o Options) bool { return cmp.Or(o.Mapping, EndpointIndependent) == EndpointIndependent }
	filterIgnoresPort := func(o Options) bool { return cmp.Or(o.Filtering, AddressAndPortDependent) != AddressAndPortDependent }
	if !hasOnePublicPort(o) {
		// The known port is mapped for the third host alone, and the answer comes from another public port.
		return o.Filtering == EndpointIndependent && filterIgnoresPort(other)
	}
	return filterIgnoresPort(o) || hasOnePublicPort(other)
}

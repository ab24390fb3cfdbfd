package natbox

import "cmp"

// Punchable reports whether hosts behind two NATs can have a direct way without guessing ports:
// each writes to the port at which a third has seen the other one (RFC 5128, section 3.3).
func Punchable(a, b Options) bool { return a.answers(b) || b.answers(a) }

// answers reports whether what the other one writes comes in, and the answer gets back.
func (o Options) answers(other Options) bool {
	samePort := func(o Options) bool { return cmp.Or(o.Mapping, EndpointIndependent) == EndpointIndependent }
	anyPort := func(o Options) bool { return cmp.Or(o.Filtering, AddressAndPortDependent) != AddressAndPortDependent }
	if !samePort(o) { // the answer comes from yet another one
		return o.Filtering == EndpointIndependent && anyPort(other)
	}
	return anyPort(o) || samePort(other)
}

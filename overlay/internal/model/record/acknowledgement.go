package record

import (
	"reflect"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/wire"
)

// Acknowledges reports whether the only news in r is that its gateway has got a later ACL, or has installed the rules of its ACL.
// previous is an earlier record of that gateway, or nil.
//
// A gateway that still has previous takes the other gateway for less current than it is, and for nothing else.
// That does not hold for the first ACL of a gateway, or for an issuer, whose record announces the ACL.
func (r *Record) Acknowledges(previous *Record) bool {
	if previous == nil || r.Issues || previous.Policy == (trust.PolicyStamp{}) {
		return false
	}
	hasInstalled := r.Policy == previous.Policy && previous.Capabilities&^r.Capabilities&PolicyNotInForce != 0
	if !r.Policy.After(previous.Policy) && !hasInstalled {
		return false
	}
	return reflect.DeepEqual(r.withoutPolicy(), previous.withoutPolicy())
}

// withoutPolicy returns a copy without the state of the ACL, and without the fields that differ in each record.
func (r *Record) withoutPolicy() Record {
	rest := *r
	rest.Policy = trust.PolicyStamp{}
	rest.Capabilities &^= PolicyNotInForce | AllowsOutbound
	rest.Sequence = 0
	rest.Raw, rest.BodyHash, rest.object, rest.sum = nil, [32]byte{}, wire.Object{}, [32]byte{}
	return rest
}

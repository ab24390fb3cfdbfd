package record

import (
	"encoding/binary"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/wire"
)

// Notice names one version of a gateway's record. Gossip carries it in place of a record that does not fit a datagram.
//
// On the wire it is a suspicion about no gateway, with a further field (docs/dev/protocol.md, section 2). Release 0.6.0 ignores
// such an object, while it would report an unknown type as a refused record.
type Notice struct {
	ID    trust.GatewayID
	Order Order
}

// The fields of a suspicion that a notice uses.
const (
	noticeFieldSuspect = 1
	noticeFieldVersion = 3 // gateway ID ‖ generation u64 ‖ sequence u64
)

// Encode returns the notice as an object.
func (n Notice) Encode() ([]byte, error) {
	var w wire.Writer
	w.Field(noticeFieldSuspect, make([]byte, len(n.ID)))
	version := binary.BigEndian.AppendUint64(n.ID[:], n.Order.Generation)
	w.Optional(noticeFieldVersion, binary.BigEndian.AppendUint64(version, n.Order.Sequence))
	body, err := w.Bytes()
	if err != nil {
		return nil, err
	}
	return wire.Encode(wire.Suspicion, trust.MeshID{}, body)
}

// DecodeNotice returns the notice in an object. ok is false for any other object, such as a suspicion about a gateway.
func DecodeNotice(raw []byte) (n Notice, ok bool) {
	o, err := wire.Decode(wire.Suspicion, raw)
	if err != nil {
		return Notice{}, false
	}
	r := wire.NewReader(o.Body)
	var suspect trust.GatewayID
	r.RequiredFixed(noticeFieldSuspect, suspect[:])
	version := r.Optional(noticeFieldVersion)
	if r.Close() != nil || suspect != (trust.GatewayID{}) || len(version) != len(n.ID)+16 {
		return Notice{}, false
	}
	order := version[copy(n.ID[:], version):]
	n.Order = Order{Generation: binary.BigEndian.Uint64(order), Sequence: binary.BigEndian.Uint64(order[8:])}
	return n, true
}

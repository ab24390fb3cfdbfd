package trust

import "github.com/planetmesh/planetmesh/overlay/internal/model/wire"

// The field numbers of a suspicion object (docs/dev/protocol.md, section 2).
const (
	suspicionFieldGateway  = 1
	suspicionFieldReporter = 2
)

// EncodeSuspicion returns a suspicion object, which says that a gateway has stopped answering the sender's probes.
func EncodeSuspicion(gateway GatewayID) ([]byte, error) {
	var w wire.Writer
	w.Field(suspicionFieldGateway, gateway[:])
	return encode(wire.Suspicion, MeshID{}, &w)
}

// EncodeStandbyReport returns a standby's failure report about a gateway: a suspicion that names its reporter.
// Receivers do not forward such a report.
func EncodeStandbyReport(gateway, standby GatewayID) ([]byte, error) {
	var w wire.Writer
	w.Field(suspicionFieldGateway, gateway[:])
	w.Optional(suspicionFieldReporter, standby[:])
	return encode(wire.Suspicion, MeshID{}, &w)
}

// DecodeSuspicion returns the gateway that a suspicion object is about.
func DecodeSuspicion(raw []byte) (GatewayID, error) {
	gateway, _, err := DecodeStandbyReport(raw)
	return gateway, err
}

// DecodeStandbyReport is like DecodeSuspicion, and also returns the reporter. standby is zero if the object names no reporter.
func DecodeStandbyReport(raw []byte) (gateway, standby GatewayID, err error) {
	o, err := wire.Decode(wire.Suspicion, raw)
	if err != nil {
		return GatewayID{}, GatewayID{}, err
	}
	r := wire.NewReader(o.Body)
	r.RequiredFixed(suspicionFieldGateway, gateway[:])
	if id := r.Optional(suspicionFieldReporter); len(id) == len(standby) {
		standby = GatewayID(id)
	}
	if err := r.Close(); err != nil {
		return GatewayID{}, GatewayID{}, wrap("suspicion", err)
	}
	return gateway, standby, nil
}

package trust

import "github.com/planetmesh/planetmesh/overlay/internal/model/wire"

// EncodeSuspicion returns the suspicion object about a gateway: its sender gets
// no answer from it.
func EncodeSuspicion(gateway GatewayID) ([]byte, error) {
	var w wire.Writer
	w.Field(1, gateway[:])
	return encode(wire.Suspicion, MeshID{}, &w)
}

// EncodeStandbyReport encodes a standby's failure report: a suspicion that names its reporter. It is not
// forwarded.
func EncodeStandbyReport(gateway, standby GatewayID) ([]byte, error) {
	var w wire.Writer
	w.Field(1, gateway[:])
	w.Optional(2, standby[:])
	return encode(wire.Suspicion, MeshID{}, &w)
}

// DecodeSuspicion returns the gateway that a suspicion object is about.
func DecodeSuspicion(raw []byte) (GatewayID, error) {
	gateway, _, err := DecodeStandbyReport(raw)
	return gateway, err
}

// DecodeStandbyReport also returns the reporter; the zero ID if it names none.
func DecodeStandbyReport(raw []byte) (gateway, standby GatewayID, err error) {
	o, err := wire.Decode(wire.Suspicion, raw)
	if err != nil {
		return GatewayID{}, GatewayID{}, err
	}
	r := wire.NewReader(o.Body)
	r.RequiredFixed(1, gateway[:])
	if id := r.Optional(2); len(id) == len(standby) {
		standby = GatewayID(id)
	}
	if err := r.Close(); err != nil {
		return GatewayID{}, GatewayID{}, wrap("suspicion", err)
	}
	return gateway, standby, nil
}

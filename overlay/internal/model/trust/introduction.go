package trust

import (
	"fmt"

	"github.com/planetmesh/planetmesh/overlay/internal/model/wire"
)

// Introduction is the first message that each side of a new connection sends. It identifies the sender.
type Introduction struct {
	Record      []byte   // record object of the sender
	Boot        BootID   // the sender's current boot ID; never zero
	Epochs      [][]byte // epoch objects
	Revocations [][]byte // revocation objects
}

// The field numbers of an introduction object (docs/dev/protocol.md, section 2).
const (
	introductionFieldRecord      = 1
	introductionFieldBoot        = 2
	introductionFieldEpochs      = 3
	introductionFieldRevocations = 4
)

// Encode returns the introduction object, or ErrFormat if it would be larger
// than 16 KiB.
func (in Introduction) Encode() ([]byte, error) {
	var w wire.Writer
	w.Field(introductionFieldRecord, in.Record)
	w.Field(introductionFieldBoot, in.Boot[:])
	w.Field(introductionFieldEpochs, concat(in.Epochs))
	w.Field(introductionFieldRevocations, concat(in.Revocations))
	return encode(wire.Introduction, MeshID{}, &w)
}

// DecodeIntroduction reads an introduction object. The objects in it are not
// verified.
func DecodeIntroduction(raw []byte) (*Introduction, error) {
	o, err := wire.Decode(wire.Introduction, raw)
	if err != nil {
		return nil, err
	}
	in := new(Introduction)
	r := wire.NewReader(o.Body)
	in.Record = append([]byte(nil), r.Required(introductionFieldRecord)...)
	r.RequiredFixed(introductionFieldBoot, in.Boot[:])
	if in.Boot == (BootID{}) {
		r.Fail(fmt.Errorf("%w: boot id is zero", ErrFormat))
	}
	in.Epochs, err = wire.SplitList(wire.Epoch, r.Field(introductionFieldEpochs))
	r.Fail(err)
	in.Revocations, err = wire.SplitList(wire.Revocation, r.Field(introductionFieldRevocations))
	r.Fail(err)
	if err := r.Close(); err != nil {
		return nil, wrap("introduction", err)
	}
	return in, nil
}

package announce

import (
	"encoding/json"
	"net/netip"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
)

// Exports says which granted prefixes a gateway announces without being told to.
//
// Normally a gateway without configured routes announces its whole grant, also a prefix that an issuer grants later.
// A strict gateway announces only what it was granted at its first strict start. An issuer therefore cannot open a
// further network of the site to the mesh without the site's operator.
type Exports struct {
	initial []netip.Prefix // the grants at the start of this run or, if strict, the pinned grants
	strict  bool           // only the grants within initial are announced by default
}

// LoadExports returns the Exports of a run.
//
// The first start with strict pins the gateway's grants, by saving them in state.FileExports. A start without strict
// deletes the pin. last is the record of the last run, or nil. If the pin is damaged, the routes of last replace the pin.
func LoadExports(self *state.Identity, strict bool, last *record.Record) (Exports, error) {
	var pinned *[]netip.Prefix // nil: there is no pin
	if err := state.LoadJSON(self.Store, state.FileExports, &pinned); err != nil {
		pinned = new(prefixesOf(last))
		if err := self.Tolerate(state.FileExports, err); err != nil {
			return Exports{}, err
		}
	}
	e := Exports{initial: append([]netip.Prefix{}, self.Granted()...), strict: strict}
	switch {
	case strict && pinned != nil:
		e.initial = *pinned
	case strict: // This is the first strict start, so the current grants become the pin.
		b, _ := json.Marshal(e.initial)                                    // valid prefixes
		_ = self.SaveOrRetry(state.File{Name: state.FileExports, Data: b}) // the status warns until it is written
	case pinned != nil: // The gateway was strict in its last run, and is not strict in this run.
		_ = self.SaveOrRetry(state.Deleted(state.FileExports)) // the status warns until the file is deleted
	}
	return e, nil
}

func prefixesOf(r *record.Record) (announced []netip.Prefix) {
	if r == nil {
		return nil
	}
	for _, route := range r.Routes {
		announced = append(announced, route.Prefix)
	}
	return cidr.Normalize(announced)
}

// InitialGrants implements core.Mesh.InitialGrants. It returns the part of the current grants that the gateway had at
// its start or, if strict, at its first strict start.
func (p *Publisher) InitialGrants() []netip.Prefix {
	return cidr.Intersect(p.cfg.Exports.initial, p.cfg.Self.Granted())
}

// exportable returns the prefixes that are announced by default, and within which routes are learned.
func (p *Publisher) exportable() []netip.Prefix {
	if p.cfg.Exports.strict {
		return p.InitialGrants()
	}
	return p.cfg.Self.Granted()
}

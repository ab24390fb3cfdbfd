package acl

import (
	"testing"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

func TestEachKeyHasTheStateOfItsRow(t *testing.T) {
	machine := func(key byte) *record.Record {
		return &record.Record{Chain: trust.Chain{Delegation: &trust.Delegation{Key: [32]byte{key}}, Certificate: &trust.Certificate{Gateway: "gw"}}}
	}
	gateway, successor := []*record.Record{machine(1)}, []*record.Record{machine(2)}
	signer := trust.NewSigner(gateway[0].Chain.Delegation, "gw")
	listed := trust.SignerList{Signers: []trust.Signer{signer}}
	byName, byKey := []meshtypes.Signer{{Gateway: "gw"}}, []meshtypes.Signer{{Gateway: "gw", Key: signer.ID.String()}}
	for name, tt := range map[string]struct {
		facts   signerFacts
		entries []meshtypes.Signer
		want    []signerState
	}{
		"signing":                       {signerFacts{list: listed, issuers: gateway, members: gateway}, byName, []signerState{signing}},
		"expired":                       {signerFacts{list: listed, expired: gateway}, byKey, []signerState{expired}},
		"unused":                        {signerFacts{list: listed}, byKey, []signerState{unused}},
		"dropped":                       {signerFacts{list: listed, issuers: gateway, members: gateway}, nil, []signerState{dropped}},
		"retired":                       {signerFacts{list: listed}, nil, []signerState{retired}},
		"joining":                       {signerFacts{issuers: gateway, members: gateway}, byName, []signerState{joining}},
		"unlisted":                      {signerFacts{issuers: gateway, members: gateway}, nil, []signerState{unlisted}},
		"waiting":                       {signerFacts{members: gateway}, byName, []signerState{waiting}},
		"unknown":                       {signerFacts{members: gateway}, byKey, []signerState{unknown}},
		"replaced by an issuer":         {signerFacts{list: listed, issuers: successor, members: successor}, byName, []signerState{retired, joining}},
		"replaced by a member":          {signerFacts{list: listed, members: successor}, byName, []signerState{retired, waiting}},
		"a key keeps a successor out":   {signerFacts{list: listed, issuers: successor, members: successor}, byKey, []signerState{unused, unlisted}},
		"a name keeps an absent signer": {signerFacts{list: listed}, byName, []signerState{unused, waiting}},
	} {
		got := tt.facts.states(tt.entries)
		if len(got) != len(tt.want) {
			t.Errorf("%s: got %v, want %v", name, got, tt.want)
			continue
		}
		for i, key := range got {
			if key.state != tt.want[i] {
				t.Errorf("%s: key %d is in state %d, want %d", name, i, key.state, tt.want[i])
			}
		}
	}
}

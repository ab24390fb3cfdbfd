package ca

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state/statetest"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

func TestSigningRequestNeedsAMajorityOfRootKeys(t *testing.T) {
	req := meshtypes.InitRequest{
		Mesh: "planet", Site: "a-one", Now: time.Now,
		Organisation: meshtypes.Organisation{Name: "a", SitePrefix: "a-", Ranges: prefixes("10.0.0.0/10")},
	}
	var keys []meshtypes.Secret
	for range 3 {
		key := state.NewSigningKey()
		keys, req.Authorities = append(keys, SecretOf(key)), append(req.Authorities, FormatPublicKey(state.PublicKey(key)))
	}
	store := new(statetest.Store)
	if made := statetest.Must(Init(store, req)); made.Recovery.Reveal() != "" {
		t.Error("a multi-party root CA has a recovery secret")
	}
	if _, err := Init(store, req); !errors.Is(err, state.ErrExists) {
		t.Errorf("second Init: %v, want %v", err, state.ErrExists)
	}
	root := statetest.Must(state.Load(store, time.Now)).Root
	o := meshtypes.Organisation{Name: "b", SitePrefix: "b-", Ranges: prefixes("10.64.0.0/10")}
	m := statetest.Must(DelegationOf(o, state.PublicKey(state.NewSigningKey()), 0, time.Now()).Proposal())
	r := statetest.Must(Payload{Genesis: root.Genesis.Raw(), Proposal: m}.Verify())
	if _, err := r.Sign(SecretOf(state.NewSigningKey())); !errors.Is(err, trust.ErrNotAuthority) {
		t.Errorf("foreign key: %v, want %v", err, trust.ErrNotAuthority)
	}
	for n, key := range keys[:2] {
		if r.Missing != 2-n || r.CheckSigned() == nil {
			t.Errorf("with %d signatures: %d missing, %v", n, r.Missing, r.CheckSigned())
		}
		quoted := "> " + strings.ReplaceAll(statetest.Must(r.Sign(key)).Text(), "\n", "\r\n> ")
		r = statetest.Must(ParseSigningRequest(quoted))
	}
	if err := r.CheckSigned(); err != nil || r.Organisation.Name != "b" || r.Founder.Name != "a" {
		t.Errorf("signed request: %v, for %v, founder %v", err, r.Organisation, r.Founder)
	}
	if _, err := ParseSigningRequest(r.Text()[:100]); err == nil {
		t.Error("parsed a truncated request")
	}
}

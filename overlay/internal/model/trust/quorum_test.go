package trust

import (
	"bytes"
	"crypto/ed25519"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/golden"
	"github.com/planetmesh/planetmesh/overlay/internal/model/wire"
)

func TestNoneOfACouncilRulesAlone(t *testing.T) {
	must := func(m Proposal, err error) Proposal {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return m
	}
	var keys []ed25519.PrivateKey // the last one is the founder's
	var public [][32]byte
	for i := range byte(4) {
		keys = append(keys, ed25519.NewKeyFromSeed(bytes.Repeat([]byte{i}, 32)))
		public = append(public, [32]byte(keys[i].Public().(ed25519.PublicKey)))
	}
	terms := func(name, numberOf string) Proposal {
		return must(Delegation{
			Kind: KindOrganisation, Number: NumberOf(numberOf), Organisation: name, SitePrefix: name,
			Ranges: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}, NotBefore: time.Unix(1, 0), NotAfter: time.Unix(2, 0),
		}.Proposal())
	}
	genesis, _ := Genesis{Name: "m", Authority: public[3], RecoveryHash: RecoveryHash(public[3][:]), RootKeys: public[:3], First: terms("a", "a").Terms}.Encode()
	root, err := NewRoot(genesis, nil)
	if err != nil {
		t.Fatal(err)
	}
	both := func(m Proposal, a, b int) Proposal {
		return must(root.Endorse(must(root.Endorse(m, keys[a])), keys[b]))
	}
	wanted := terms("b", "b")
	believed := func(key int, endorsements ...[]byte) bool {
		var w wire.Writer
		w.Field(fieldEndorsements, slices.Concat(endorsements...))
		last, _ := w.Bytes()
		raw, _ := wire.Encode(wire.Delegation, root.id, slices.Concat(wanted.Terms, last), keys[key])
		d, err := DecodeDelegation(raw)
		return err == nil && root.VerifyDelegation(d) == nil
	}
	own := must(root.Endorse(wanted, keys[0])).Endorsements
	if !believed(1, both(wanted, 0, 1).Endorsements) {
		t.Error("two are not believed")
	}
	golden.Check(t, "genesis-quorum.hex", asHex(genesis))
	golden.Check(t, "delegation-quorum.hex", asHex(both(wanted, 0, 1).Signed))
	for name, in := range map[string]bool{
		"the founder": believed(3), "one": believed(0, own), "one twice": believed(0, own, own), "one in two places": believed(0, []byte{1}, own[1:], own),
		"with what another has signed elsewhere":  believed(0, must(root.Endorse(terms("c", "c"), keys[1])).Endorsements, own),
		"a recovery secret that the founder kept": root.Recovers(0, public[3][:]),
	} {
		if in {
			t.Errorf("%s is believed", name)
		}
	}
	if _, _, err := root.DecodeProposal(terms("b", "a")); err == nil {
		t.Error("a request with the number of another organisation would be signed")
	}
	set, end := NewRevocations(root), must(Revocation{Kind: RevokeOrganisation, Target: []byte("a"), KeepUntil: time.Unix(2, 0), Number: 3}.Proposal())
	for second := 1; second < 3; second++ {
		if fresh, err := set.Add(both(end, 0, second).Signed, time.Time{}); err != nil || fresh != (second == 1) {
			t.Errorf("one removal, signed for the %d. time: fresh %v, %v", second, fresh, err)
		}
	}
}

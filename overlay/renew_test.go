package overlay

import (
	"context"
	"net"
	"net/netip"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/overlay/internal/record"
	"github.com/planetmesh/planetmesh/overlay/internal/trust"
)

// newCourier is that of a member whose issuer answers at the other end of a pipe.
func newCourier(t *testing.T) (member, issuing *courier, n *notes) {
	t.Helper()
	o, n := newOffice(t), new(notes)
	two := o.newMember("two", "10.2.0.0/16")
	known := o.registry(new(notes))
	o.mustOffer(known, two.record())
	issuing = &courier{answers: func(GatewayID) bool { return true }, board: o.board(), self: o.self, registry: known, api: &peerAPI{board: o.board()}}
	issuing.issuing.Store(o.issuer)
	issuing.api.ops = map[string]apiOperation{opRenew: issuing.answerRenewal}

	store := new(MemStore)
	if err := saveFiles(store, append(two.keys.files(),
		stateFile{fileGenesis, o.self.root.Genesis.Raw()},
		stateFile{fileRedeemer, o.self.certificate().Identity[:]},
		stateFile{fileDelegation, two.chain.Delegation.Raw()},
		stateFile{fileCertificate, two.chain.Certificate.Raw()},
	)...); err != nil {
		t.Fatal(err)
	}
	self, err := loadSelf(store, o.self.host)
	if err != nil {
		t.Fatal(err)
	}
	member = &courier{answers: func(GatewayID) bool { return true }, board: o.board(), self: self, api: &peerAPI{board: o.board()}}
	member.registry = &registry{self: member.self, book: record.NewBook(member.self.root, two.id)}
	member.api.dial = pipe(t, func(c net.Conn) { issuing.api.serve(context.Background(), two.id, c) })
	member.renewed = func([]netip.Prefix) error { n.add("renewed"); return nil }
	member.exhausted = func() bool { return false }
	return member, issuing, n
}

func TestMemberFetchesItsNextCertificate(t *testing.T) {
	member, _, n := newCourier(t)
	member.renewIfDue(t.Context())
	n.want(t, "young certificate")
	member.exhausted = func() bool { return true }
	member.renewIfDue(t.Context())
	n.want(t, "no number left", "renewed")
	if got := member.self.certificate().Generation; got != 2 {
		t.Errorf("generation %d, want 2", got)
	}
	if again, err := loadSelf(member.self.store, member.self.host); err != nil || again.certificate().Generation != 2 {
		t.Errorf("on disk: %v", err)
	}
}

func TestOnlyTheIssuerSendsAMemberForANewCertificate(t *testing.T) {
	member, issuing, n := newCourier(t)
	if err := member.answerWidened(t.Context(), GatewayID{9}, apiRequest{}, nil); err == nil {
		t.Error("somebody else did")
	}
	n.want(t, "somebody else")
	if err := member.answerWidened(t.Context(), issuing.self.id, apiRequest{}, nil); err != nil {
		t.Error(err)
	}
	n.want(t, "the issuer", "renewed")
}

func TestWhoWasRevokedGetsNoCertificate(t *testing.T) {
	member, issuing, n := newCourier(t)
	c := member.self.certificate()
	authority, err := loadSigningKey(issuing.self.store, fileAuthority)
	if err != nil {
		t.Fatal(err)
	}
	raw, err := trust.Revocation{Kind: trust.RevokeSerial, Target: c.Serial[:], KeepUntil: c.NotAfter.Add(trust.Tolerance), Number: 1}.Sign(issuing.self.mesh, authority)
	if err != nil {
		t.Fatal(err)
	}
	if err := issuing.registry.mergeRevocations([][]byte{raw}); err != nil {
		t.Fatal(err)
	}
	if err := member.renew(t.Context()); err == nil || !strings.Contains(err.Error(), ErrUnknownGateway.Error()) {
		t.Errorf("got %v, want %v", err, ErrUnknownGateway)
	}
	n.want(t, "revoked")
}

func TestUnknownOperationIsAnAnswerAndNoSilence(t *testing.T) {
	_, issuing, _ := newCourier(t)
	api := &peerAPI{board: issuing.board, dial: pipe(t, func(c net.Conn) { issuing.api.serve(context.Background(), GatewayID{1}, c) })}
	if _, err := api.ask(t.Context(), GatewayID{2}, apiRequest{Op: "open the door"}); err == nil || !strings.Contains(err.Error(), "unknown operation") {
		t.Errorf("got %v, want to hear that the operation is unknown", err)
	}
}

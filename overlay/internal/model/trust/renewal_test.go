package trust_test

import (
	"bytes"
	"math/rand/v2"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state/statetest"
)

func renewalObjects() (root *trust.Root, request []byte, reply trust.RenewalReply) {
	ca := statetest.NewCA()
	g := ca.Gateway("gw", "one", "10.1.0.0/16")
	request = statetest.Must(trust.RenewalRequest{Chain: g.Chain, Time: time.Unix(1e9, 0)}.Sign(ca.Root.ID(), g.Keys.Identity))
	return ca.Root, request, trust.RenewalReply{
		Reason: "why", Delegation: g.Chain.Delegation.Raw(), Certificate: g.Chain.Certificate.Raw(), Epochs: [][]byte{ca.Rotate()}, Successor: g.Record(),
	}
}

func TestChangedRenewalRequestIsRefused(t *testing.T) {
	root, request, _ := renewalObjects()
	accepted := func(raw []byte) bool {
		q, err := trust.DecodeRenewalRequest(raw)
		return err == nil && q.Verify(root) == nil
	}
	if !accepted(request) || !trust.IsRenewalRequest(request) {
		t.Fatal("the original is refused")
	}
	random := rand.New(rand.NewPCG(1, 2))
	for range 300 {
		changed, at := bytes.Clone(request), random.IntN(len(request))
		if changed[at] ^= 1 << random.IntN(8); accepted(changed) || accepted(request[:at]) {
			t.Fatalf("accepted with a change or a cut at byte %d", at)
		}
	}
}

func TestRenewalReplyRoundTrips(t *testing.T) {
	_, _, reply := renewalObjects()
	if got, err := trust.DecodeRenewalReply(statetest.Must(reply.Encode())); err != nil || !reflect.DeepEqual(got, reply) {
		t.Errorf("%v: got %+v, want %+v", err, got, reply)
	}
	reply.Reason = "x" + strings.Repeat("ä", 300)
	if got, err := trust.DecodeRenewalReply(statetest.Must(reply.Encode())); err != nil || got.Reason != reply.Reason[:511] {
		t.Errorf("long reason: %v, %q", err, got.Reason)
	}
}

func FuzzDecodeRenewal(f *testing.F) {
	root, request, reply := renewalObjects()
	f.Add(request)
	f.Add(statetest.Must(reply.Encode()))
	f.Fuzz(func(t *testing.T, raw []byte) {
		if q, err := trust.DecodeRenewalRequest(raw); err == nil && q.Verify(root) == nil && !bytes.Equal(raw, request) {
			t.Error("a forged request verifies")
		}
		if reply, err := trust.DecodeRenewalReply(raw); err == nil {
			if again, err := trust.DecodeRenewalReply(statetest.Must(reply.Encode())); err != nil || !reflect.DeepEqual(again, reply) {
				t.Errorf("%v: %+v became %+v", err, reply, again)
			}
		}
	})
}

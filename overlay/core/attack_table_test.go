package core_test

import (
	"context"
	"crypto/ed25519"
	"encoding/json"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/stream"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
	"github.com/planetmesh/planetmesh/overlay/internal/model/wire"
)

// attacks are the rows of docs/dev/security-tests.md. Each is made on gateway 0 with the keys of member 3.
var attacks = []struct {
	name, counter, audit string
	make                 func(w *world, m *attacker)
}{
	{"announce another's prefix", "record.refused", "is not granted", func(w *world, m *attacker) {
		w.mustNotBelieve(m, func(r *record.Record) { r.Routes = routes("10.1.0.0/16") })
	}},
	{"certify outside the delegation", "record.refused", "grant 10.1.0.0/16 of", func(w *world, m *attacker) {
		store := w.stores[w.letKyotoIn()]
		chain := newAttacker(w.t, store).chain
		c := *chain.Certificate
		c.Identity, c.Generation, c.Grants = m.chain.Certificate.Identity, 9, []trust.Grant{{Prefix: netip.MustParsePrefix("10.1.0.0/16"), Number: 1}}
		var err error
		chain.Certificate, err = c.Sign(m.mesh, chain.Delegation, ed25519.NewKeyFromSeed(mustLoadKey(w.t, store, "issuer.key")))
		w.must(err)
		time.Sleep(time.Minute) // virtual
		w.mustNotBelieve(m, func(r *record.Record) { r.Chain, r.Routes = chain, routes("10.1.0.0/16") })
	}},
	{"extend its own certificate", "record.refused", "certificate of gw-site3", func(w *world, m *attacker) {
		c := *m.chain.Certificate
		c.NotAfter = c.NotAfter.Add(365 * day)
		longer, err := c.Sign(m.mesh, m.chain.Delegation, m.identity)
		w.must(err)
		w.mustNotBelieve(m, func(r *record.Record) { r.Chain.Certificate = longer })
	}},
	{"return after removal", "introduction.revoked", "it was removed, and came back", func(w *world, m *attacker) {
		_, err := w.issuer(0).Remove("gw-site3")
		w.must(err)
		w.mustBeOut(m)
	}},
	{"replay an old policy", "policy.refused", "an old policy", replayPolicy},
	{"impersonate a peer in gossip", "gossip.dropped_source", "with a spoofed sender", func(w *world, m *attacker) {
		before, victim := w.pictures(), w.meshes[1].Status().Self
		// A ping of memberlist 0.7 (net.go) in msgpack, whose answer would go to the victim.
		ping := "\x00\x85\xa4Node\xda\x00\x20" + w.meshes[0].Status().Self.ID + "\xa5SeqNo\x01\xaaSourceAddr\xb0" + string(victim.Overlay.AsSlice()) +
			"\xaaSourceNode\xda\x00\x20" + victim.ID + "\xaaSourcePort\xcd\x1f\x0a"
		w.must(m.port.SendGossip(mustID(w.t, w.meshes[0]), []byte(ping)))
		time.Sleep(10 * time.Second) // virtual
		w.mustLookLike(before)
	}},
	{"redirect endpoints", "record.refused", "record of gw-site1", func(w *world, m *attacker) {
		victim := mustRecord(w.t, m, mustID(w.t, w.meshes[1]))
		w.mustNotBelieve(m, func(r *record.Record) {
			r.Chain, r.Routes, r.WireGuard, r.Link = victim.Chain, victim.Routes, victim.WireGuard, victim.Link
			r.Sequence = victim.Sequence + 1
		})
	}},
	{"exhaust memory with records", "record.limited", "come too fast", func(w *world, m *attacker) {
		var flood [][]byte
		for n := range uint64(100) {
			flood = append(flood, m.sign(m.draft(2+n)))
		}
		before := count(w.meshes[0], "record.accepted")
		m.mustPush(w.meshes[0], flood...)
		if n := count(w.meshes[0], "record.accepted") - before; n > 12 || len(w.meshes[0].Status().Peers) != 3 {
			w.t.Errorf("%d were taken in", n)
		}
	}},
	{"exhaust the CPU with handshakes", "stream.refused_source", "begin too many", func(w *world, m *attacker) {
		ctx, cancel := context.WithTimeout(w.t.Context(), time.Second)
		defer cancel()
		before := count(w.meshes[0], "stream.handshakes")
		var all sync.WaitGroup
		for range 150 {
			all.Go(func() { _, _ = m.streams.Enrol(ctx, via.Direct(endpoint(0)), []byte{0}) })
		}
		if all.Wait(); count(w.meshes[0], "stream.handshakes")-before > 60 {
			w.t.Errorf("%d were begun", count(w.meshes[0], "stream.handshakes")-before)
		}
	}},
	{"play two issuers against each other", "introduction.revoked", "it was removed, and came back", playIssuers},
}

func TestAttacksFailAreCountedAndAudited(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	doc, err := os.ReadFile("../../docs/dev/security-tests.md")
	if err != nil {
		t.Fatal(err)
	}
	for _, a := range attacks {
		t.Run(a.name, func(t *testing.T) {
			if row := fmt.Sprintf("| %s | `%s` | %s |", a.name, a.counter, a.audit); !strings.Contains(string(doc), row) {
				t.Errorf("docs/dev/security-tests.md lacks %s", row)
			}
			synctest.Test(t, func(t *testing.T) {
				w, m := newSiege(t, 4)
				defer w.end(m)
				if w.mustAdmit(m); count(w.meshes[0], a.counter) > 0 || w.audited(0, core.EventRefused, "") {
					t.Error("refusals before the attack")
				}
				a.make(w, m)
				w.until(2*time.Minute, "counted and audited",
					func() bool { return count(w.meshes[0], a.counter) > 0 && w.audited(0, core.EventRefused, a.audit) })
			})
		})
	}
}

func (w *world) mustNotBelieve(m *attacker, lie func(*record.Record)) {
	r := m.draft(1000)
	lie(&r)
	w.mustRefuse(m, "the lie", m.sign(r))
}

func (w *world) mustBeOut(m *attacker) {
	w.t.Helper()
	time.Sleep(5 * time.Second) // virtual
	if m.introduce(endpoint(0), m.sign(m.draft(1000))) == nil || carrier(w.meshes[2], "10.3.0.0/16") != "" {
		w.t.Error("it is in")
	}
}

func replayPolicy(w *world, m *attacker) {
	w.mustPolice(0, "allow from any to any", "gw-site3")
	answer, err := json.Marshal(map[string][]byte{"object": mustLoad(w.t, w.stores[0], "policy")})
	w.must(err)
	const now = "deny from site:site3 to any"
	w.mustPolice(0, now, "gw-site3")
	m.answer.Store(&answer)
	r := m.draft(2)
	r.Policy[0] = 0xff
	m.mustPush(w.meshes[0], m.sign(r))
	time.Sleep(time.Minute) // virtual
	if slices.ContainsFunc(w.meshes[:3], func(m *core.Mesh) bool { return m.Trust().Policy().Text != now }) {
		w.t.Error("the old one counts")
	}
}

func (a *attacker) serveAPI(_ context.Context, _ trust.GatewayID, s stream.Stream) {
	if _, err := wire.ReadFrame(s, 1<<16); err == nil && a.answer.Load() != nil {
		_ = wire.WriteFrame(s, *a.answer.Load())
	}
}

// While one issuer removes it, it has another, which is never heard of again, certify new keys.
func playIssuers(w *world, m *attacker) {
	w.must(w.meshes[0].Trust().AddIssuer(w.t.Context(), "gw-site1"))
	w.network.Partition([]netip.Addr{underlay(1), underlay(3)})
	_, err := w.issuer(0).Remove("gw-site3")
	w.must(err)
	public, private, _ := ed25519.GenerateKey(nil)
	var answer struct{ Delegation, Certificate []byte }
	for _, signer := range []ed25519.PrivateKey{m.identity, private} {
		if answer.Certificate != nil {
			w.t.Error("a key is certified that nobody has shown")
		}
		request, err := json.Marshal(map[string]any{"op": "rotate", "object": append(public, ed25519.Sign(signer, trust.RotationProof(m.mesh, m.chain.Certificate.Identity))...)})
		w.must(err)
		w.must(json.Unmarshal([]byte(m.api(mustID(w.t, w.meshes[1]), string(request))), &answer))
	}
	w.lose(1)
	w.network.Heal()
	reborn := newAttacker(w.t, w.stores[3])
	reborn.chain, err = trust.DecodeChain(answer.Delegation, answer.Certificate)
	w.must(err)
	reborn.identity, reborn.id = private, trust.IDOf(m.mesh, trust.IdentityKey(public))
	reborn.run(w.network.Host(underlay(9)), core.DefaultPort)
	defer reborn.stop()
	w.mustBeOut(reborn)
}

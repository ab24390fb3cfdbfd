package core_test

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/overlaytest"
)

func ciTicket(uses int, pool string) core.TicketRequest {
	return core.TicketRequest{Site: "ci", Uses: uses, Ephemeral: true, Pool: netip.MustParsePrefix(pool)}
}

// startWith joins one more gateway with a ticket, and starts it.
func (w *world) startWith(ticket core.Ticket) int {
	w.t.Helper()
	i := w.oneMore()
	_, err := w.join(i, w.stores[i], ticket)
	w.must(err)
	w.start(i)
	return i
}

// kill ends a gateway without a packet to its peers.
func (w *world) kill(i int) {
	w.t.Helper()
	w.network.Host(underlay(i)).Crash()
	w.lose(i)
}

func (w *world) lists(at int, gateway string) bool {
	s := w.meshes[at].Status()
	return slices.ContainsFunc(s.Peers, func(p core.PeerStatus) bool { return p.Gateway == gateway }) ||
		slices.ContainsFunc(s.Routes, func(r core.RouteStatus) bool { return r.Gateway == gateway })
}

// awaitEnd waits for an ephemeral member to stop by itself.
func (w *world) awaitEnd(i int, limit time.Duration) {
	w.t.Helper()
	select {
	case <-w.meshes[i].Done():
	case <-time.After(limit):
		w.t.Fatalf("gateway %d still runs after %v", i, limit)
	}
	if err := w.meshes[i].Wait(); !errors.Is(err, core.ErrEphemeralEnded) {
		w.t.Errorf("gateway %d ended with %v, want ErrEphemeralEnded", i, err)
	}
	w.meshes[i] = nil
}

func TestEphemeralMembersLeaveNothingBehind(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newIssuer(t)
		defer w.stop()
		w.lose(0)
		var warnings bytes.Buffer // the handler locks it
		cfg := w.config(0)
		cfg.Logger = slog.New(slog.NewTextHandler(&warnings, &slog.HandlerOptions{Level: slog.LevelWarn}))
		w.meshes[0] = mustOpen(t, cfg)
		ticket := w.mustTicket(ciTicket(core.UnlimitedUses, "10.200.0.0/24"))
		audited := len(w.meshes[0].Trust().Events(time.Time{}))
		stopped, killed := w.startWith(ticket), w.startWith(ticket)
		w.routesTo("10.200.0.1/32", "ci-1", 0, killed)
		w.routesTo("10.200.0.2/32", "ci-2", 0, stopped)

		w.lose(stopped)
		w.until(time.Second, "ci-1 is gone", func() bool { return !w.lists(0, "ci-1") && !w.lists(killed, "ci-1") })
		if got := w.issuer(0).Members(); len(got) != 2 {
			t.Errorf("members after one has stopped: %v", got)
		}
		// As when a container restarts: the same commands, the same member.
		_, err := w.join(stopped, w.stores[stopped], ticket)
		w.must(err)
		w.start(stopped)
		w.routesTo("10.200.0.1/32", "ci-1", 0)
		w.lose(stopped)
		w.kill(killed)
		for range 17 {
			time.Sleep(time.Minute)
			if got := w.meshes[0].Status().Warnings; len(got) > 0 {
				t.Fatalf("warnings: %q", got)
			}
		}

		if w.lists(0, "ci-2") || len(w.issuer(0).Members()) != 1 {
			t.Errorf("a killed member stays: %+v", w.meshes[0].Status().Peers)
		}
		if got := w.issuer(0).Tickets(); len(got) != 1 || got[0].Joins != 2 || got[0].Members != 0 {
			t.Errorf("tickets: %+v, want 2 joins and no member", got)
		}
		if got := w.meshes[0].Trust().Events(time.Time{})[audited:]; len(got) != 2 || got[0].Kind != core.EventEphemeral ||
			got[1].Gateway != "ci-2" {
			t.Errorf("audit log: %+v, want only the two joins", got)
		}
		w.lose(0)
		if warnings.Len() > 0 {
			t.Errorf("log: %s", &warnings)
		}
		for name, b := range w.stores[0].Files() {
			namesMember := bytes.Contains(b, []byte("ci-1")) || bytes.Contains(b, []byte("ci-2"))
			if namesMember && name != "audit" || name == "revocations" && len(b) > 0 {
				t.Errorf("file %s: %q", name, b)
			}
		}

		w.start(0)
		mustHoldNoGateway(t, w.stores[killed])
		if got, err := w.join(killed, w.stores[killed], ticket); err != nil || got.Gateway != "ci-1" || !got.Ephemeral {
			t.Fatalf("join with the store of an expired member: %+v, %v", got, err)
		}
		w.start(killed)
		w.routesTo("10.200.0.1/32", "ci-1", 0)
	})
}

func TestAnyIssuerRenewsAndCancelsEphemeralMembers(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 2, overlaytest.Options{Link: overlaytest.Link{Delay: 5 * time.Millisecond}})
		defer w.stop()
		w.startAll(1)
		w.must(w.meshes[0].Trust().AddIssuer(t.Context(), "gw-site1"))
		w.mustConverge(2, time.Minute)
		ticket := w.mustTicket(ciTicket(10, "10.200.0.1/32"))
		member := w.startWith(ticket)
		w.routesTo("10.200.0.1/32", "ci-1", 0, 1)
		time.Sleep(time.Second)
		w.refuses(w.meshes[0].Trust().AddIssuer(t.Context(), "ci-1"), "ephemeral")
		w.refuses(w.meshes[member].Trust().Rotate(t.Context()), "ephemeral")
		_, err := w.meshes[0].WidenGrant(t.Context(), core.WidenRequest{Gateway: "ci-1", Prefixes: mustPrefixes(t, "10.9.0.0/16")})
		w.refuses(err, "ephemeral")
		w.lose(0)
		backup := w.stores[0].Clone()

		time.Sleep(17 * time.Minute)
		if s := w.meshes[member].Status(); !s.Self.Ephemeral || time.Until(s.Self.NotAfter) < 0 || time.Until(s.Self.NotAfter) > 10*time.Minute {
			t.Fatalf("certificate at %v: %+v", s.Time, s.Self)
		}
		w.start(0)
		if _, err := w.join(joiner, new(core.MemStore), ticket); !errors.Is(err, core.ErrPoolExhausted) {
			t.Errorf("join while another issuer has renewed the only address: %v", err)
		}
		w.lose(0)

		_, err = w.issuer(1).Cancel(ticket.ID())
		w.must(err)
		w.awaitEnd(member, 2*time.Minute)
		w.stores[0] = backup
		w.start(0)
		_, err = w.join(joiner, new(core.MemStore), ticket)
		w.refuses(err, "cancelled")
		if w.lists(0, "ci-1") || w.lists(1, "ci-1") {
			t.Error("the member of a cancelled ticket is listed")
		}
	})
}

func TestJoinBeforeEveryStart(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newIssuer(t)
		defer w.stop()
		first := w.mustTicket(ciTicket(core.UnlimitedUses, "10.200.0.0/24"))
		second := w.mustTicket(ciTicket(core.UnlimitedUses, "10.200.0.0/24"))
		member := w.startWith(first)
		seen := map[string]bool{w.meshes[member].Status().Self.ID: true}
		joinsAgain := func(store core.Store) {
			t.Helper()
			got, err := w.join(member, store, second)
			if err != nil || seen[got.GatewayID.String()] {
				t.Fatalf("join: %+v, %v, want a new identity", got, err)
			}
			seen[got.GatewayID.String()] = true
		}
		remove := func(prefix, gateway string) {
			t.Helper()
			w.routesTo(prefix, gateway, 0)
			time.Sleep(5 * time.Second)
			_, err := w.issuer(0).Remove(gateway)
			w.must(err)
			time.Sleep(5 * time.Second)
		}
		w.lose(member)
		joinsAgain(w.stores[member]) // the secret was changed
		w.start(member)

		killed := w.stores[member].Clone() // after it has stored its revocation, and before it has ended
		remove("10.200.0.2/32", "ci-2")
		w.must(killed.Save("revocations", mustLoad(t, w.stores[0], "revocations")))
		w.awaitEnd(member, time.Second)
		mustHoldNoGateway(t, w.stores[member])
		joinsAgain(w.stores[member])
		joinsAgain(killed)

		laptops := w.mustTicket(core.TicketRequest{Site: "laptop", Uses: 5, Pool: netip.MustParsePrefix("10.201.0.0/24")})
		laptop := w.startWith(laptops)
		remove("10.201.0.1/32", "laptop-1")
		w.lose(laptop)
		if got, err := w.join(laptop, w.stores[laptop], laptops); !errors.Is(err, core.ErrStateExists) {
			t.Errorf("join of a removed permanent member: %+v, %v", got, err)
		}
	})
}

func TestKeyRotationKeepsTheTicketsOfOtherIssuers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 2, overlaytest.Options{Link: overlaytest.Link{Delay: 5 * time.Millisecond}})
		defer w.stop()
		w.startAll(1)
		w.must(w.meshes[0].Trust().AddIssuer(t.Context(), "gw-site1"))
		w.mustConverge(2, time.Minute)
		ticket := w.mustTicket(ciTicket(10, "10.200.0.0/24"))
		w.until(2*time.Minute, "the other issuer has the ticket", func() bool { return len(w.issuer(1).Tickets()) == 1 })
		w.rotate(1)
		time.Sleep(2 * time.Minute)
		_, err := w.join(joiner, new(core.MemStore), ticket)
		w.must(err)
	})
}

func TestEphemeralMemberWithoutAnIssuerStops(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newIssuer(t)
		defer w.stop()
		ticket := w.mustTicket(core.TicketRequest{Site: "job", Ephemeral: true})
		ahead := core.JoinOptions{ListenPacket: w.network.Host(underlay(1)).ListenPacket,
			Now: func() time.Time { return time.Now().Add(time.Hour) }}
		member := w.oneMore()
		_, err := core.Join(t.Context(), w.stores[member], ticket, ahead)
		w.refuses(err, "correct this clock")
		_, err = w.join(member, w.stores[member], ticket)
		w.must(err)
		w.lose(0)
		w.start(member)
		w.awaitEnd(member, 17*time.Minute)
		mustHoldNoGateway(t, w.stores[member])
	})
}

// The pods of a node, or of a whole cluster, share one source address.
func TestManyMembersJoinAtOnceFromOneAddress(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const members = 100
		w := newIssuer(t)
		defer w.stop()
		ticket := w.mustTicket(ciTicket(members, "10.200.0.0/24"))
		ctx, cancel := context.WithTimeout(t.Context(), 15*time.Second) // less than the rate limit for unknown hosts needs
		defer cancel()
		var wg sync.WaitGroup
		got := make([]string, members)
		for i := range got {
			wg.Go(func() {
				r, err := core.Join(ctx, new(core.MemStore), ticket, core.JoinOptions{ListenPacket: w.network.Host(underlay(joiner)).ListenPacket})
				if err != nil {
					t.Error(err)
					return
				}
				got[i] = r.Prefixes[0].String()
			})
		}
		begun := time.Now()
		wg.Wait()
		t.Logf("%d joins in %v", members, time.Since(begun))
		if slices.Sort(got); len(slices.Compact(got)) != members {
			t.Errorf("addresses: %v", got)
		}
		if _, err := w.join(joiner, new(core.MemStore), ticket); !errors.Is(err, core.ErrTicketUsed) {
			t.Errorf("one more: %v", err)
		}
		time.Sleep(time.Minute)
		if got := w.meshes[0].Status().Warnings; len(got) != 1 || !strings.Contains(got[0], "100 of 100 uses") {
			t.Errorf("warnings: %q", got)
		}
	})
}

func TestEphemeralMemberThatExpiredDuringAPauseLeavesTheDisk(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newIssuer(t)
		defer w.stop()
		job := w.startWith(w.mustTicket(ciTicket(3, "10.200.0.0/24")))
		w.routesTo("10.200.0.1/32", "ci-1", 0)
		w.kill(job)
		w.lose(0)
		time.Sleep(time.Hour)
		w.start(0)
		time.Sleep(time.Minute)
		if records := w.stores[0].Files()["records"]; bytes.Contains(records, []byte("ci-1")) {
			t.Errorf("records: %q", records)
		}
	})
}

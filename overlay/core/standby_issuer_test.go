package core_test

import (
	"context"
	"errors"
	"log/slog"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/overlaytest"
)

func (w *leafMesh) tryJoin(ticket core.Ticket, opts core.JoinOptions) (*node, error) {
	ctx, cancel := context.WithTimeout(w.t.Context(), 15*time.Second)
	defer cancel()
	n := &node{w: w, host: w.network.Host(w.address()), store: new(core.MemStore)}
	opts.ListenPacket = n.host.ListenPacket
	_, err := core.Join(ctx, n.store, ticket, opts)
	return n, err
}

func (w *leafMesh) addIssuers() {
	for _, g := range w.gateways[1:] {
		w.must(w.gateways[0].Trust().AddIssuer(w.t.Context(), g.name()))
	}
	time.Sleep(10 * time.Second)
}

func TestOtherIssuersAdmitMembersAndKeepTheCount(t *testing.T) {
	withLeaves(t, 3, func(t *testing.T, w *leafMesh) {
		w.addIssuers()
		ticket := w.newTicket(core.TicketRequest{Site: "web", Uses: 3, Leaf: true})
		w.join(ticket)
		time.Sleep(2 * time.Second)
		w.gateways[0].crash()
		w.join(ticket).dial("site1")
		w.join(ticket).dial("site2")

		// w.ticket is older than the appointments, and has no address of a standby.
		_, err := w.tryJoin(w.ticket, core.JoinOptions{Seeds: []netip.AddrPort{netip.AddrPortFrom(w.gateways[2].host.Addr(), core.DefaultPort)}})
		w.must(err)

		if _, err := w.tryJoin(ticket, core.JoinOptions{}); !errors.Is(err, core.ErrTicketUsed) {
			t.Errorf("a fourth use at a standby: %v", err)
		}
		w.gateways[0].start()
		if _, err := w.tryJoin(ticket, core.JoinOptions{}); !errors.Is(err, core.ErrTicketUsed) {
			t.Errorf("a fourth use at the owner: %v", err)
		}
	})
}

func TestNoIssuerRedeemsTheTicketOfARevokedIssuingKey(t *testing.T) {
	withLeaves(t, 2, func(t *testing.T, w *leafMesh) {
		w.addIssuers()
		ticket, err := w.gateways[1].Ticket(core.TicketRequest{Site: "web", Uses: 3, Leaf: true})
		w.must(err)
		time.Sleep(2 * time.Second)
		w.must(w.gateways[0].Trust().RevokeIssuer(t.Context(), "gw-site1"))
		w.gateways[1].crash()
		if _, err := w.tryJoin(ticket, core.JoinOptions{}); !errors.Is(err, core.ErrTicketRefused) {
			t.Errorf("got %v, want a refusal", err)
		}
	})
}

func TestTicketFollowsTheNameOfItsIssuer(t *testing.T) {
	withLeaves(t, 1, func(t *testing.T, w *leafMesh) {
		issuer := w.gateways[0]
		w.must(issuer.Close())
		lookUp := func(context.Context, string) ([]netip.Addr, error) { return issuer.host.Addrs(), nil }
		named, err := core.Open(t.Context(), core.Config{
			Store: issuer.store, Port: core.DefaultPort, ListenPacket: issuer.host.ListenPacket, LocalAddrs: issuer.host.Addrs,
			EndpointNames: []string{"hq.example.org:17946"}, LookupHost: lookUp,
		})
		w.must(err)
		time.Sleep(time.Second)
		ticket, err := named.Ticket(core.TicketRequest{Site: "web", Uses: 2, Ephemeral: true})
		w.must(errors.Join(err, named.Close()))
		ticket, err = core.ParseTicket(ticket.Text())
		w.must(err)
		issuer.host = w.network.Host(w.address())
		issuer.start()

		noDNS := func(context.Context, string) ([]netip.Addr, error) { return nil, errors.New("no such host") }
		if _, err := w.tryJoin(ticket, core.JoinOptions{LookupHost: noDNS}); !errors.Is(err, core.ErrNoPath) ||
			!strings.Contains(err.Error(), "no such host") {
			t.Errorf("without DNS: %v", err)
		}
		member, err := w.tryJoin(ticket, core.JoinOptions{LookupHost: lookUp})
		w.must(err)
		member.start().dial("site0")
	})
}

func TestMemberBecomesAnIssuerRightAfterItsStart(t *testing.T) {
	withLeaves(t, 1, func(t *testing.T, w *leafMesh) {
		second := w.join(w.newTicket(core.TicketRequest{Site: "second"}))
		w.must(w.gateways[0].Trust().AddIssuer(t.Context(), second.name()))
	})
}

func TestForwardedJoinsDoNotShareTheLimitOfTheirAddress(t *testing.T) {
	withLeaves(t, 2, func(t *testing.T, w *leafMesh) {
		host := w.network.Host(w.address())
		w.network.Cut(host.Addr(), w.gateways[0].host.Addr())
		opts := core.JoinOptions{ListenPacket: host.ListenPacket, Seeds: w.gateways[1].Self().Endpoints}
		var wg sync.WaitGroup
		for range 40 {
			time.Sleep(150 * time.Millisecond)
			wg.Go(func() {
				began := time.Now()
				_, err := core.Join(t.Context(), new(core.MemStore), w.ticket, opts)
				if took := time.Since(began); err != nil || took > 1500*time.Millisecond {
					t.Errorf("after %v: %v", took, err)
				}
			})
		}
		wg.Wait()
	})
}

func TestJoinSaysThatATicketHasOnlyPrivateAddresses(t *testing.T) {
	withLeaves(t, 1, func(t *testing.T, w *leafMesh) {
		host := w.network.NAT(w.address(), overlaytest.NATOptions{}).Host(netip.MustParseAddr("172.20.0.1"))
		founder := (&node{w: w, host: host, store: mustInit(t, "cloud", "10.0.0.1/32")}).start()
		ticket, err := founder.Ticket(core.TicketRequest{Site: "web"})
		w.must(err)
		if _, err := w.tryJoin(ticket, core.JoinOptions{}); !errors.Is(err, core.ErrNoPath) || !strings.Contains(err.Error(), "are private") {
			t.Errorf("got %v", err)
		}
	})
}

func TestStandbyExplainsHowToReplaceADeadOwner(t *testing.T) {
	withLeaves(t, 2, func(t *testing.T, w *leafMesh) {
		w.addIssuers()
		req := core.TicketRequest{Site: "web", Uses: core.UnlimitedUses, Leaf: true, Pool: netip.MustParsePrefix("10.9.0.0/30")}
		ticket, err := w.gateways[1].Ticket(req)
		w.must(err)
		time.Sleep(2 * time.Second)
		w.gateways[1].crash()
		member := w.join(ticket)
		w.join(ticket).crash()
		time.Sleep(time.Minute)
		if _, err := w.tryJoin(ticket, core.JoinOptions{}); err == nil || !strings.Contains(err.Error(), "another issuer does not answer") {
			t.Errorf("a full pool: %v", err)
		}
		if _, err := w.gateways[0].Ticket(req); err == nil || !strings.Contains(err.Error(), "remove the issuer first") {
			t.Errorf("a second ticket: %v", err)
		}
		_, err = w.issuer().Remove("gw-site1")
		w.must(err)
		warns := func() bool {
			return strings.Contains(strings.Join(w.gateways[0].Status().Warnings, "\n"), "its issuer was removed")
		}
		w.within(2*time.Minute, "the standby warns", warns)
		w.newTicket(req)
		w.within(2*time.Minute, "the warning ends", func() bool { return !warns() })
		member.dial("site0")
	})
}

func TestStandbyHasATicketWhoseOwnerStopsAtOnce(t *testing.T) {
	for _, uptime := range []time.Duration{0, 3 * time.Second, time.Minute} {
		t.Run(uptime.String(), func(t *testing.T) {
			withLeaves(t, 2, func(_ *testing.T, w *leafMesh) {
				w.addIssuers()
				w.must(w.gateways[1].Close())
				w.gateways[1].start()
				time.Sleep(uptime)
				ticket := w.newTicket(core.TicketRequest{Site: "job", Uses: core.UnlimitedUses, Ephemeral: true})
				w.must(w.gateways[0].Close())
				_, err := w.tryJoin(ticket, core.JoinOptions{})
				w.must(err)
			})
		})
	}
}

func TestOwnerAndJoinSayThatAStandbyLacksTheTicket(t *testing.T) {
	withLeaves(t, 2, func(t *testing.T, w *leafMesh) {
		w.addIssuers()
		first := w.gateways[0]
		w.must(first.Close())
		var log strings.Builder
		owner, err := core.Open(t.Context(), core.Config{
			Store: first.store, Port: core.DefaultPort, ListenPacket: first.host.ListenPacket, LocalAddrs: first.host.Addrs,
			Logger: slog.New(slog.NewTextHandler(&log, nil)),
		})
		w.must(err)
		_, err = owner.Ticket(core.TicketRequest{Site: "early", Uses: 2, Ephemeral: true})
		w.must(errors.Join(err, w.gateways[1].Close()))
		ticket, err := owner.Ticket(core.TicketRequest{Site: "late", Uses: 2, Ephemeral: true})
		w.must(errors.Join(err, owner.Close()))
		if got := log.String(); strings.Count(got, "has not acknowledged") != 1 || !strings.Contains(got, "peer=gw-site1 site=late") {
			t.Errorf("want a warning for the second ticket alone, got:\n%s", got)
		}
		w.gateways[1].start()
		if _, err := w.tryJoin(ticket, core.JoinOptions{}); !errors.Is(err, core.ErrNoPath) ||
			!strings.Contains(err.Error(), "have received the ticket") {
			t.Errorf("got %v", err)
		}
	})
}

func TestStandbyRefusesACancelledTicketWhoseOwnerStopsAtOnce(t *testing.T) {
	withLeaves(t, 2, func(t *testing.T, w *leafMesh) {
		w.addIssuers()
		ticket := w.newTicket(core.TicketRequest{Site: "job", Uses: core.UnlimitedUses, Ephemeral: true})
		w.must(w.gateways[1].Close())
		w.gateways[1].start()
		_, err := w.issuer().Cancel(ticket.ID())
		w.must(errors.Join(err, w.gateways[0].Close()))
		if _, err := w.tryJoin(ticket, core.JoinOptions{}); err == nil {
			t.Error("the standby admits a member with the cancelled ticket")
		}
	})
}

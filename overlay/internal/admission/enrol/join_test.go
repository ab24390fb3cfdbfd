package enrol

import (
	"context"
	"crypto/ecdh"
	"crypto/ed25519"
	"crypto/rand"
	"errors"
	"io/fs"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/admission/ca"
	"github.com/planetmesh/planetmesh/overlay/internal/admission/membership"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/path"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers/peerstest"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state/statetest"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// credits counts the calls of Credit.
type credits struct {
	Streams
	n int
}

func (c *credits) Credit(via.Path) { c.n++ }

// newServer returns the server of a new mesh's first gateway, and a ticket from it.
func newServer() (*Server, *trust.Ticket) {
	l := &peerstest.Local{Store: new(statetest.Store)}
	statetest.Must(ca.Init(l.Store, meshtypes.InitRequest{Mesh: "planet", Site: "one", Now: time.Now}))
	ticket := statetest.Must(ca.NewTicketOffline(l.Store, meshtypes.TicketRequest{Site: "two"},
		[]netip.AddrPort{netip.MustParseAddrPort("192.0.2.1:17946")}))
	l.Restart()
	m := statetest.Must(membership.Open(membership.Config{
		Self: l.Self, Report: l.Report, Registry: l.Registry,
		Revocations: l.Revocations, Signers: l.Signers,
	}))
	return New(Config{
		Self: l.Self, Report: l.Report, Policies: l.Policies,
		Prober: path.New(path.Config{Self: l.Self.ID}), Streams: new(credits), Membership: m,
	}), ticket.Parsed
}

// exchange is one request and its reply, without a network.
func exchange(ctx context.Context, s *Server, t *trust.Ticket, identity ed25519.PrivateKey) (*trust.EnrolReply, error) {
	replyKey := statetest.Must(ecdh.X25519().GenerateKey(rand.Reader))
	sealed := statetest.Must(trust.SealRequest(t, identity, replyKey))
	answer, err := s.Handle(ctx, sealed, via.Path{})
	if err != nil {
		return nil, err
	}
	return trust.OpenReply(t.Root.ID(), replyKey, sealed, answer)
}

func TestTicketBecomesOneGateway(t *testing.T) {
	s, ticket := newServer()
	store := new(statetest.Store)
	announced := statetest.Must(PublicKey(store))
	keys := statetest.Must(loadOrCreateKeys(store))
	reply := statetest.Must(exchange(t.Context(), s, ticket, keys.Identity))
	if err := save(store, ticket, statetest.Must(trust.VerifyReply(ticket, state.PublicKey(keys.Identity), reply)), reply); err != nil {
		t.Fatal(err)
	}
	if c := statetest.Must(state.Load(store, time.Now)).Certificate(); c.Gateway != "gw-two" || ca.FormatPublicKey(c.Identity) != announced {
		t.Errorf("certificate for %s and %x, want gw-two and %s", c.Gateway, c.Identity, announced)
	}
	if err := refusal(statetest.Must(exchange(t.Context(), s, ticket, state.NewSigningKey()))); !errors.Is(err, ca.ErrTicketUsed) {
		t.Errorf("second machine: %v, want %v", err, ca.ErrTicketUsed)
	}
	statetest.Must(exchange(t.Context(), s, ticket, keys.Identity))
	if n := s.cfg.Streams.(*credits).n; n != 1 {
		t.Errorf("%d credits for a join, a refusal and a retry, want 1", n)
	}
	if _, err := Join(t.Context(), store, ticket, meshtypes.JoinOptions{Now: time.Now}); !errors.Is(err, state.ErrExists) {
		t.Errorf("second join: %v, want %v", err, state.ErrExists)
	}
}

func TestServerCountsWhatItCanNeitherAnswerNorForward(t *testing.T) {
	s, _ := newServer()
	_, foreign := newServer()
	if _, err := exchange(t.Context(), s, foreign, state.NewSigningKey()); !errors.Is(err, peers.ErrNoPath) {
		t.Errorf("ticket of an unknown gateway: %v, want %v", err, peers.ErrNoPath)
	}
	if _, err := s.Handle(t.Context(), []byte("hello"), via.Path{}); err == nil {
		t.Error("answered a malformed request")
	}
	if got := s.cfg.Report.Counters(); got["enrol.no-path"] != 1 || got["enrol.format"] != 1 {
		t.Errorf("counters %v", got)
	}
}

func TestJoinRefusesBadArgumentsBeforeItWrites(t *testing.T) {
	_, ticket := newServer()
	store := new(statetest.Store)
	_, empty := Join(t.Context(), store, nil, meshtypes.JoinOptions{})
	_, named := Join(t.Context(), store, ticket, meshtypes.JoinOptions{First: meshtypes.FirstGateway{Site: "other"}})
	_, unsigned := JoinSigned(store, ca.SigningRequest{}, meshtypes.FirstGateway{})
	if empty == nil || named == nil || unsigned == nil {
		t.Errorf("no ticket: %v; a site beside the ticket's: %v; no signature: %v", empty, named, unsigned)
	}
	if _, err := state.LoadKeys(store); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("keys in the store: %v", err)
	}
}

func TestSilentSeedDoesNotHoldUpTheNext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		silent, live := via.Direct(netip.MustParseAddrPort("192.0.2.1:1")), via.Direct(netip.MustParseAddrPort("192.0.2.2:1"))
		want := new(trust.EnrolReply)
		got, err := firstReply(t.Context(), []via.Path{silent, live}, func(ctx context.Context, seed via.Path) (*trust.EnrolReply, error) {
			if seed == live {
				return want, nil
			}
			<-ctx.Done()
			return nil, ctx.Err()
		})
		if got != want || err != nil {
			t.Errorf("got %v, %v", got, err)
		}
	})
}

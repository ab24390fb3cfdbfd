package overlay

import (
	"context"
	"crypto/ecdh"
	"crypto/ed25519"
	"crypto/rand"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/link"
	"github.com/planetmesh/planetmesh/overlay/internal/path"
	"github.com/planetmesh/planetmesh/overlay/internal/record"
	"github.com/planetmesh/planetmesh/overlay/internal/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/via"
)

// What tests of the parts have in place of a mesh: an issuing gateway that does not
// run, members that are keys and a certificate, and notes of what a part tells others.

// office is the issuing side of a gateway that does not run.
type office struct {
	*testing.T
	store *MemStore
	self  *self
	*issuer
	now time.Time
}

func newOffice(t *testing.T) *office {
	t.Helper()
	o := &office{T: t, store: new(MemStore), now: time.Now()}
	_, err := Init(o.store, InitRequest{Mesh: "planet", Site: "one", Prefixes: []netip.Prefix{netip.MustParsePrefix("10.1.0.0/16")}})
	if err != nil {
		t.Fatal(err)
	}
	if o.self, err = loadSelf(o.store, time.Now); err != nil {
		t.Fatal(err)
	}
	o.open()
	return o
}

// open reads the ledger again, as a restart does.
func (o *office) open() {
	o.Helper()
	var err error
	if o.issuer, err = loadIssuer(o.store, o.self.root); err != nil || o.issuer == nil {
		o.Fatalf("load the issuer that was just made: %v, %v", o.issuer, err)
	}
}

func (o *office) mustTicket(site string, prefixes ...string) Ticket {
	o.Helper()
	req := TicketRequest{Site: site}
	for _, p := range prefixes {
		req.Prefixes = append(req.Prefixes, netip.MustParsePrefix(p))
	}
	ticket, err := o.ticket(req, o.self, []netip.AddrPort{netip.MustParseAddrPort("192.0.2.1:17946")}, o.now)
	if err != nil {
		o.Fatal(err)
	}
	return ticket
}

// redeemed uses a ticket with the keys of a new gateway.
func (o *office) redeemed(ticket Ticket, k keys) (*trust.EnrolReply, trust.Chain) {
	o.Helper()
	replyKey, err := ecdh.X25519().GenerateKey(rand.Reader)
	if err != nil {
		o.Fatal(err)
	}
	sealed, err := trust.SealRequest(ticket.t, k.identity, replyKey)
	if err != nil {
		o.Fatal(err)
	}
	answer, err := o.redeem(sealed, o.self, o.now)
	if err != nil {
		o.Fatal(err)
	}
	reply, err := trust.OpenReply(o.self.mesh, replyKey, sealed, answer)
	if err != nil {
		o.Fatal(err)
	}
	if reply.Status != trust.EnrolGranted {
		return reply, trust.Chain{}
	}
	chain, err := trust.VerifyReply(ticket.t, trust.IdentityKey(k.identity.Public().(ed25519.PublicKey)), reply)
	if err != nil {
		o.Fatal(err)
	}
	return reply, chain
}

func mustKeys(t *testing.T) keys {
	t.Helper()
	k, err := newKeys()
	if err != nil {
		t.Fatal(err)
	}
	return k
}

// member is another gateway, of which there is nothing but keys and a certificate.
type member struct {
	office *office
	keys   keys
	chain  trust.Chain
	id     GatewayID
	last   uint64 // sequence number
}

// newMember makes a gateway of a site of its own with one prefix.
func (o *office) newMember(site, prefix string) *member {
	o.Helper()
	k := mustKeys(o.T)
	_, chain := o.redeemed(o.mustTicket(site, prefix), k)
	return &member{office: o, keys: k, chain: chain, id: trust.IDOf(o.self.mesh, chain.Certificate.Identity)}
}

// record signs what the member says of itself now.
func (m *member) record(change ...func(*record.Record)) []byte {
	m.office.Helper()
	m.last++
	r := record.Record{
		Chain:     m.chain,
		WireGuard: trust.ExchangeKey(m.keys.wireguard.PublicKey().Bytes()),
		Link:      trust.ExchangeKey(m.keys.link.PublicKey().Bytes()),
		Endpoints: []netip.AddrPort{netip.MustParseAddrPort("192.0.2.9:17946")},
		Sequence:  m.last,
	}
	for _, c := range change {
		c(&r)
	}
	raw, err := r.Sign(m.office.self.mesh, m.keys.identity)
	if err != nil {
		m.office.Fatal(err)
	}
	return raw
}

// notes are what a part told others, in its order.
type notes []string

func (n *notes) add(what string) { *n = append(*n, what) }

func (n *notes) note(what string) func() { return func() { n.add(what) } }

// want checks what was noted since the last call.
func (n *notes) want(t *testing.T, when string, want ...string) {
	t.Helper()
	if !slices.Equal(*n, want) {
		t.Errorf("%s: others were told %q, want %q", when, *n, want)
	}
	*n = nil
}

func (o *office) board() *board {
	return newBoard(Config{Logger: slog.New(slog.DiscardHandler), Now: time.Now})
}

// registry is that of the issuing gateway, whose notes are of accepted and gone
// gateways, by site.
func (o *office) registry(n *notes) *registry {
	o.Helper()
	g, err := openRegistry(o.board(), o.self)
	if err != nil {
		o.Fatal(err)
	}
	g.accepted = func(r *record.Record) { n.add("accepted " + r.Chain.Certificate.Site) }
	g.ownAhead = func(*record.Record) { n.add("own ahead") }
	g.gone = func(id GatewayID) { r, _ := g.book.Get(id); n.add("gone " + r.Chain.Certificate.Site) }
	return g
}

func (o *office) mustOffer(g *registry, raw []byte) *record.Record {
	o.Helper()
	r, err := g.offer(raw, "test")
	if err != nil {
		o.Fatal(err)
	}
	return r
}

// nobody is a port and a prover that note what the roster tells them.
type nobody struct{ *notes }

func (n nobody) SetPeer(link.PeerKeys) error           { n.add("port: keys"); return nil }
func (n nobody) RemovePeer(GatewayID)                  { n.add("removed") }
func (n nobody) SetPath(_ GatewayID, a via.Way)        { n.add("port: path " + a.String()) }
func (n nobody) SetBoot(GatewayID, trust.BootID) error { return nil }
func (n nobody) Kick(GatewayID)                        { n.add("asked soon") }
func (n nobody) Ask(GatewayID)                         { n.add("asked") }
func (n nobody) Suspect(GatewayID)                     { n.add("asked") }
func (n nobody) Accuse(GatewayID)                      { n.add("accused") }
func (nobody) SetRests(GatewayID, bool)                {}
func (nobody) SetFits(GatewayID, int)                  {}
func (nobody) SetRelay(GatewayID, bool)                {}
func (nobody) SetLines(GatewayID, []via.Way)           {}

// roster is one whose device knows everybody.
func (o *office) roster(g *registry, n *notes) *roster {
	o.Helper()
	r, err := openRoster(g)
	if err != nil {
		o.Fatal(err)
	}
	r.port, r.prover = nobody{n}, nobody{n}
	r.inDevice = func(GatewayID) bool { return true }
	r.changed, r.moved, r.met, r.placed = n.note("changed"), func() {}, n.note("met"), n.note("placed")
	r.listed, r.lines = func(*record.Record) { n.add("listed") }, func(*record.Record) []via.Way { return nil }
	r.gone = func(GatewayID) { n.add("gone") }
	r.turned = func(_ GatewayID, alive bool) { n.add(map[bool]string{true: "up", false: "down"}[alive]) }
	r.restarted = func(GatewayID, trust.ExchangeKey) { n.add("restarted") }
	return r
}

func pathTo(addr string, alive bool) path.Path {
	return path.Path{Way: via.Direct(netip.MustParseAddrPort(addr)), Alive: alive, Steady: alive}
}

// pipe is a stream to a part of another gateway.
func pipe(t *testing.T, serve func(net.Conn)) func(context.Context, GatewayID) (net.Conn, error) {
	return func(context.Context, GatewayID) (net.Conn, error) {
		near, far := net.Pipe()
		done := make(chan struct{})
		go func() { defer close(done); defer far.Close(); serve(far) }() // ends with the stream
		t.Cleanup(func() { _ = near.Close(); <-done })
		return near, nil
	}
}

func (nobody) LineEnd(via.Way) netip.AddrPort { return netip.AddrPort{} }

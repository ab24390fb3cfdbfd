package leaves

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/wire"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/path"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi/peerapitest"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers/peerstest"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/replicate"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state/statetest"
)

// member is a Service without sockets and loops. It is its own prober, publisher and listener.
type member struct {
	*Service
	*peerstest.Local
	own     *record.Record
	network peerapitest.Network
}

func (*member) Path(trust.GatewayID) (path.Path, bool)   { return path.Path{}, false }
func (*member) ProbeAll(trust.GatewayID)                 {}
func (*member) ProbeCurrent(trust.GatewayID)             {}
func (m *member) Own() *record.Record                    { return m.own }
func (*member) Trigger()                                 {}
func (*member) PublishIfChanged() error                  { return nil }
func (*member) SendGossip(trust.GatewayID, []byte) error { return nil }
func (*member) Remotes() []netip.Addr                    { return nil }
func (*member) MayConnect(_, _ *record.Record) bool      { return true }
func (*member) HomeAttached()                            {}

func asLeaf(c *trust.Certificate)      { c.Ephemeral, c.Leaf = true, true }
func asEphemeral(c *trust.Certificate) { c.Ephemeral = true }
func asGateway(*trust.Certificate)     {}

func certify(ca *statetest.CA, name string, role func(*trust.Certificate)) *statetest.Gateway {
	g := ca.Gateway(name, "site-"+name)
	g.Renew(role)
	return g
}

func newMember(t *testing.T, role func(*trust.Certificate)) *member {
	ca := statetest.NewCA()
	l := peerstest.Open(ca, certify(ca, "self", role))
	m := &member{Local: l, own: statetest.Must(l.Registry.PutOwn(l.Gateway.Record())), network: peerapitest.Network{}}
	replication := replicate.Config{
		Self: l.Self, Report: l.Report, Registry: l.Registry, Peers: l.Table,
		Revocations: l.Revocations, Signers: l.Signers,
	}
	m.Service = New(Config{
		Self: l.Self, Report: l.Report, Registry: l.Registry, Peers: l.Table, Prober: m, Publisher: m, Listener: m, API: m.network.Add(t.Context(), l.Self, l.Report, nil),
		Revocations: l.Revocations,
		AntiEntropy: replicate.NewAntiEntropy(replication), Directory: replicate.NewDirectoryAntiEntropy(replication),
	})
	m.lastConfirmed = time.Now()
	return m
}

// know gives the registry the record of a new member.
func (m *member) know(name string, role func(*trust.Certificate), changes ...func(*record.Record)) *statetest.Gateway {
	g := certify(m.CA, name, role)
	statetest.Must(m.Registry.Offer(g.Record(changes...), peers.FromGossip))
	return g
}

func (m *member) revoke(g *statetest.Gateway) {
	statetest.Must(g, m.Revocations.Merge([][]byte{m.CA.Revoke(g, time.Now().Add(time.Hour))}))
}

func (m *member) has(g *statetest.Gateway) bool { return m.update(g.ID, func(*session, time.Time) {}) }

func TestGatewayServesOnlyValidLeavesOfItsOrganisation(t *testing.T) {
	m, ephemeral := newMember(t, asGateway), newMember(t, asEphemeral)
	own, revoked, gateway, atEphemeral := m.know("own", asLeaf), m.know("revoked", asLeaf), m.know("gateway", asGateway), ephemeral.know("own", asLeaf)
	m.CA.Organisation("other")
	foreign := m.know("foreign", asLeaf)
	statetest.Must(m, errors.Join(m.Admit(own.ID), m.Admit(revoked.ID), m.Admit(foreign.ID), ephemeral.Admit(atEphemeral.ID)))
	m.revoke(revoked)
	for name, c := range map[string]struct {
		at             *member
		from           *statetest.Gateway
		watch, connect bool
	}{
		"own leaf":            {m, own, true, true},
		"gateway":             {m, gateway, false, true},
		"revoked leaf":        {m, revoked, false, false},
		"other organisation":  {m, foreign, false, false},
		"unknown leaf":        {m, atEphemeral, false, false},
		"at ephemeral member": {ephemeral, atEphemeral, false, false},
	} {
		req := peerapi.Request{Object: c.from.Record(), Host: "none"}
		watch, register := c.at.HandleWatch(t.Context(), c.from.ID, req, new(peerapi.Response)), c.at.HandleRegister(t.Context(), c.from.ID, req, nil)
		if connect := c.at.HandleConnect(t.Context(), c.from.ID, req, new(peerapi.Response)); (watch == nil) != c.watch || (register == nil) != c.watch || (connect == nil) != c.connect {
			t.Errorf("%s: watch %v, register %v, connect %v", name, watch, register, connect)
		}
	}
}

func TestLookupReturnsNoRevokedLeafAndPrefersTheOwnOrganisation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMember(t, asGateway)
		caller, own := m.know("caller", asLeaf), m.know("db", asLeaf)
		m.revoke(m.know("revoked", asLeaf))
		m.know("left", asLeaf, func(r *record.Record) { r.Left, r.Endpoints = true, nil })
		m.CA.Organisation("other")
		m.know("db", asLeaf)
		ask := func(host string) ([][]byte, error) {
			var resp peerapi.Response
			err := m.HandleConnect(t.Context(), caller.ID, peerapi.Request{Host: host}, &resp)
			return resp.Records, err
		}
		for _, host := range []string{"revoked", "left", "caller", ""} {
			if got, err := ask(host); err != nil || len(got) > 0 {
				t.Errorf("%q: %d records, %v", host, len(got), err)
			}
		}
		if got, _ := ask("db"); len(got) != 1 || statetest.Must(record.Decode(got[0])).Chain.Certificate.Identity != own.Chain.Certificate.Identity {
			t.Errorf("db: %d records, want that of the caller's organisation", len(got))
		}
		var err error
		for n := 0; err == nil && n < 1000; n++ {
			_, err = ask("db")
		}
		if !errors.Is(err, errLimited) {
			t.Errorf("a thousand lookups at once: %v", err)
		}
	})
}

func TestCallIsAcceptedOnlyFromAGatewayThatServesTheCaller(t *testing.T) {
	m := newMember(t, asGateway)
	caller, revoked, server := m.know("caller", asLeaf), m.know("revoked", asLeaf), m.know("server", asGateway)
	senders := map[string]*statetest.Gateway{"leaf": m.know("leaf", asLeaf), "ephemeral member": m.know("job", asEphemeral), "revoked gateway": m.know("gone", asGateway)}
	m.revoke(revoked)
	m.revoke(senders["revoked gateway"])
	m.CA.Organisation("other")
	senders["other organisation"] = m.know("foreign", asGateway)
	call := func(from, caller *statetest.Gateway) bool {
		m.Receive(from.ID, slices.Concat([]byte{byte(wire.Signal), signalCall}, caller.ID[:], m.Self.ID[:]))
		return m.has(caller)
	}
	for name, from := range senders {
		if call(from, caller) {
			t.Fatalf("a call from: %s", name)
		}
	}
	if call(server, revoked) || !call(server, caller) {
		t.Error("want a session with the valid caller only")
	}

	m.Table.Set(statetest.Must(m.Registry.Offer(server.Record(), peers.FromGossip)))
	if m.Receive(server.ID, []byte{byte(wire.Signal), signalClose}); !m.Table.Knows(server.ID) || !m.has(caller) {
		t.Error("a gateway has closed a session between gateways, or that of a leaf")
	}
	for _, b := range [][]byte{{byte(wire.Signal)}, {byte(wire.Signal), signalCall}, {byte(wire.Signal), 9}} {
		m.Receive(server.ID, b)
	}
	if got := m.Report.Counters()["leaf.signal-format"]; got != 3 {
		t.Errorf("%d of 3 malformed signals were counted", got)
	}
}

func TestLeafVerifiesTheAnswerToALookup(t *testing.T) {
	m := newMember(t, asLeaf)
	home := m.know("home", asGateway)
	m.homes = []trust.GatewayID{home.ID}
	valid, other, revoked := certify(m.CA, "db", asLeaf), certify(m.CA, "other", asLeaf), certify(m.CA, "revoked", asLeaf)
	m.revoke(revoked)
	forged := valid.Record()
	forged[len(forged)-1]++
	var answer []byte
	self, _ := home.Identity()
	m.network.Add(t.Context(), self, m.Report, func(_ context.Context, _ trust.GatewayID, _ peerapi.Request, resp *peerapi.Response) error {
		resp.Records = [][]byte{answer}
		return nil
	})
	for name, c := range map[string]struct {
		host   string
		answer []byte
	}{
		"wrong signature": {"db", forged},
		"other mesh":      {"db", certify(statetest.NewCA(), "db", asLeaf).Record()},
		"other name":      {"db", other.Record()},
		"revoked":         {"revoked", revoked.Record()},
	} {
		answer = c.answer
		if m.connect(t.Context(), target{host: c.host}, (*session).markUsed, true); m.Sessions() > 0 {
			t.Fatalf("%s: a session was opened", name)
		}
	}
	answer = valid.Record()
	if m.connect(t.Context(), target{host: "db"}, (*session).markUsed, true); !m.has(valid) {
		t.Error("no session with a valid leaf")
	}
}

func TestLeafThatIsCutOffAdmitsOnlyGatewaysThatCanServeIt(t *testing.T) {
	m := newMember(t, asLeaf)
	m.lastConfirmed = time.Now().Add(-StaleAfter - time.Second)
	server := m.know("server", asGateway)
	for name, g := range map[string]*statetest.Gateway{"leaf": m.know("leaf", asLeaf), "ephemeral member": m.know("job", asEphemeral)} {
		if err := m.Admit(g.ID); !errors.Is(err, errCutOff) {
			t.Errorf("%s: %v", name, err)
		}
	}
	if err := m.Admit(server.ID); err != nil {
		t.Error(err)
	}
}

func TestGatewayThatDoesNotServeLeavesGetsNoneOfTheirRecords(t *testing.T) {
	m := newMember(t, asGateway)
	other := m.know("other", asGateway, func(r *record.Record) { r.Capabilities = record.Metered })
	summary := m.Registry.Summary()
	statetest.Must(m, m.Admit(m.know("leaf", asLeaf).ID))
	if send, _ := m.Registry.Newer(nil); len(send) != 2 || len(m.Registry.Digest()) != 2 || m.Registry.Summary() != summary || m.Registry.Len() != 3 {
		t.Errorf("anti-entropy between gateways has %d records, want the two gateways", len(send))
	}
	near, far := net.Pipe()
	_ = far.Close()
	if m.ServeDirectory(other.ID, near); m.Report.Counters()["leaf.directory-refused"] != 1 {
		t.Error("it gets the directory")
	}
}

func TestSessionsBeyondTheLimitAreRefusedWithAWarning(t *testing.T) {
	m := newMember(t, asGateway)
	for n := range MaxSessions {
		m.sessions[trust.GatewayID{byte(n), byte(n >> 8)}] = new(session)
	}
	if err := m.Admit(m.know("leaf", asLeaf).ID); !errors.Is(err, errFull) || len(m.Report.Warnings()) != 1 {
		t.Errorf("got %v, and the warnings %q", err, m.Report.Warnings())
	}
}

func TestLeavesSpreadOverTheGateways(t *testing.T) {
	m, first := newMember(t, asGateway), make(map[trust.GatewayID]int)
	for n := range 3 {
		m.know(fmt.Sprint("gw", n), asGateway)
	}
	for n := range 1000 {
		leaf := trust.Chain{Delegation: m.CA.Delegation, Certificate: &trust.Certificate{Identity: trust.IdentityKey{byte(n), byte(n >> 8)}}}
		first[m.Registry.HomesFor(leaf)[0].ID]++
	}
	for id, n := range first {
		if n < 150 || n > 350 {
			t.Errorf("%s is the first home of %d of 1,000 leaves, want about 250", id.Short(), n)
		}
	}
}

func TestCertificateOfALeafHasNoOtherRights(t *testing.T) {
	ca := statetest.NewCA()
	for name, change := range map[string]func(*trust.Certificate){
		"permanent": func(c *trust.Certificate) { c.Ephemeral = false },
		"relay":     func(c *trust.Certificate) { c.Permissions = trust.MayRelay },
		"LAN":       func(c *trust.Certificate) { c.Grants = []trust.Grant{{Prefix: netip.MustParsePrefix("10.9.0.0/24")}} },
	} {
		c := *certify(ca, "leaf", asLeaf).Chain.Certificate
		change(&c)
		if _, err := c.Sign(ca.Root.ID(), ca.Delegation, ca.Issuing); !errors.Is(err, trust.ErrFormat) {
			t.Errorf("%s: %v", name, err)
		}
	}
	m := newMember(t, asLeaf)
	next := m.Gateway.Renew(func(c *trust.Certificate) { c.Leaf = false })
	if err := m.Self.Adopt(next.Delegation.Raw(), next.Certificate.Raw()); err == nil {
		t.Error("a renewal has made a gateway of a leaf")
	}
}

func TestLeafTriesAGatewayThatHasOftenFailedInItsTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const gateways = 8
		m := newMember(t, asLeaf)
		for n := range gateways {
			m.know(fmt.Sprint("gw-", n), asGateway)
		}
		often := m.claim(func() {}).ID
		m.release(often)
		m.candidates[often].failures = 100
		for range gateways {
			time.Sleep(attachTimeout) // virtual
			id := m.claim(func() {}).ID
			if id == often {
				return
			}
			m.release(id)
		}
		t.Errorf("the gateway was not among the next %d", gateways)
	})
}

func TestCallsBeyondTheLimitComeFirstInTheNextPass(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMember(t, asGateway)
		for n := range 2 * maxCalls {
			statetest.Must(m, m.open(m.know(fmt.Sprint("leaf-", n), asLeaf).ID, (*session).markNeeded))
		}
		called := make(map[trust.GatewayID]bool)
		for range 2 {
			calls, _ := m.maintain()
			for _, id := range calls[:maxCalls] {
				called[id] = true
				m.update(id, (*session).recordCall)
			}
			time.Sleep(maxCallBackoff) // virtual
		}
		if len(called) != 2*maxCalls {
			t.Errorf("%d of %d leaves were called in two passes", len(called), 2*maxCalls)
		}
	})
}

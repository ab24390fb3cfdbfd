package names

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state/statetest"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// server is a DNS server on loopback that follows the CNAME records that it has.
type server struct {
	at      []netip.AddrPort
	queries atomic.Int32
	before  atomic.Pointer[func(*dns.Msg)] // runs before each reply
	rcode   atomic.Int32                   // if not zero, of every reply
	noEDNS  atomic.Bool
}

func newServer(t *testing.T, zone ...string) *server {
	t.Helper()
	udp, _ := mustListen(t)
	s := &server{at: []netip.AddrPort{netip.MustParseAddrPort(udp.LocalAddr().String())}}
	go func() { // ends with the socket
		_ = dns.ActivateAndServe(nil, udp, dns.HandlerFunc(func(w dns.ResponseWriter, query *dns.Msg) {
			s.queries.Add(1)
			if before := s.before.Load(); before != nil {
				(*before)(query)
			}
			reply, name := new(dns.Msg).SetRcode(query, dns.RcodeNameError), query.Question[0].Name
			for _, text := range zone { // a target follows its alias
				rr := statetest.Must(dns.NewRR(text))
				if rr.Header().Name != name {
					continue
				}
				reply.Rcode = dns.RcodeSuccess
				if alias, ok := rr.(*dns.CNAME); ok {
					reply.Rcode, name, reply.Answer = dns.RcodeNameError, alias.Target, append(reply.Answer, rr)
				} else if rr.Header().Rrtype == query.Question[0].Qtype {
					reply.Answer = append(reply.Answer, rr)
				}
			}
			for _, text := range zone {
				if rr, ok := statetest.Must(dns.NewRR(text)).(*dns.SOA); ok && len(reply.Answer) == 0 && dns.IsSubDomain(rr.Hdr.Name, name) {
					reply.Ns = append(reply.Ns, rr)
				}
			}
			if rcode := s.rcode.Load(); rcode != 0 {
				reply = new(dns.Msg).SetRcode(query, int(rcode))
			}
			if s.noEDNS.Load() && query.IsEdns0() != nil {
				reply = new(dns.Msg).SetRcodeFormatError(query)
			}
			_ = w.WriteMsg(reply)
		}))
	}()
	return s
}

// closedPort returns an address of loopback whose socket the test has closed.
func closedPort(t *testing.T) []netip.AddrPort {
	t.Helper()
	udp, _ := mustListen(t)
	_ = udp.Close()
	return []netip.AddrPort{netip.MustParseAddrPort(udp.LocalAddr().String())}
}

// granted adds site name with the prefix 10.n.0.0/16 and domains; "exit" among them is that permission.
func (m *mesh) granted(name string, n int, roles ...string) *gateway {
	member := m.ca.Gateway("gw-"+name, name, fmt.Sprintf("10.%d.0.0/16", n))
	member.Renew(func(c *trust.Certificate) {
		c.Exit, c.Domains = slices.Contains(roles, "exit"), slices.DeleteFunc(slices.Clone(roles), func(r string) bool { return r == "exit" })
	})
	return m.open(member)
}

const phone = "10.90.0.2"

func (m *mesh) attachPhone() {
	m.model.Attachments = []site.Attachment{{Interface: "wg-phones", Peers: []netip.Addr{netip.MustParseAddr(phone)}}}
}

func (g *gateway) wantFinding(want string) {
	g.mesh.t.Helper()
	g.domains()
	g.checkDomains()
	if got := fmt.Sprint(g.Report.Findings()); !strings.Contains(got, want) {
		g.mesh.t.Errorf("findings %s, want %q", got, want)
	}
}

func TestGrantedDomainsAndAliases(t *testing.T) {
	m := newMesh(t)
	one, two, three := m.granted("one", 1), m.granted("two", 2, "corp.example"), m.granted("three", 3, "lab.corp.example")
	one.publish(meshtypes.Names{Hosts: hosts("nas 10.1.0.5"), Upstream: newServer(t, "cdn.example.net. A 198.51.100.7").at})
	three.publish(meshtypes.Names{BackupServers: newServer(t, "pc.lab.corp.example. A 10.3.0.5").at})
	two.publish(meshtypes.Names{Hosts: hosts("listed 10.2.0.7"), BackupServers: newServer(t,
		"dc.two.planet.internal. CNAME dc.corp.example.", "dc.corp.example. A 10.2.0.10",
		"www.corp.example. A 203.0.113.80", "_ldap._tcp.corp.example. SRV 0 0 389 dc.corp.example.",
		"files.two.planet.internal. CNAME nas.one.planet.internal.", "nas.one.planet.internal. A 10.2.0.66",
		"own.two.planet.internal. CNAME listed.two.planet.internal.",
		"lab.two.planet.internal. CNAME pc.lab.corp.example.", "test.corp.example. CNAME pc.lab.corp.example.", "pc.lab.corp.example. A 10.2.0.66",
		"shop.corp.example. CNAME cdn.example.net.", "cdn.example.net. A 10.2.0.66",
		"a.corp.example. CNAME b.two.planet.internal.", "b.two.planet.internal. CNAME a.corp.example.",
		"10.0.2.10.in-addr.arpa. PTR dc.corp.example.", "11.0.2.10.in-addr.arpa. PTR bank.example.net.", "12.0.2.10.in-addr.arpa. PTR pc.lab.corp.example.",
	).at})
	for question, want := range map[string]string{
		"DC.corp.example A":            "NOERROR 10.2.0.10",
		"dc.corp.example AAAA":         "NOERROR",
		"www.corp.example A":           "NOERROR 203.0.113.80",
		"_ldap._tcp.corp.example SRV":  "NOERROR 0 0 389 dc.corp.example.",
		"typo.corp.example A":          "NXDOMAIN",
		"cdn.example.net A":            "NOERROR 198.51.100.7",
		"pc.lab.corp.example A":        "NOERROR 10.3.0.5",
		"test.corp.example A":          "NOERROR pc.lab.corp.example. 10.3.0.5",
		"lab.two.planet.internal A":    "NOERROR pc.lab.corp.example. 10.3.0.5",
		"dc.two.planet.internal A":     "NOERROR dc.corp.example. 10.2.0.10",
		"dc.two.planet.internal CNAME": "NOERROR dc.corp.example.",
		"files.two.planet.internal A":  "NOERROR nas.one.planet.internal. 10.1.0.5",
		"own.two.planet.internal A":    "NOERROR listed.two.planet.internal. 10.2.0.7",
		"shop.corp.example A":          "NOERROR cdn.example.net. 198.51.100.7",
		"a.corp.example A":             "SERVFAIL",
		"10.2.0.10 PTR":                "NOERROR dc.corp.example.",
		"10.2.0.11 PTR":                "NOERROR",
		"10.2.0.12 PTR":                "NOERROR",
	} {
		one.want(lan, question, want)
	}
	two.want("10.2.0.9", "notcorp.example A", "REFUSED")
	one.want("10.3.0.9", "shop.corp.example A", "NOERROR cdn.example.net.")
	noData := one.Answer(t.Context(), netip.MustParseAddr(lan), new(dns.Msg).SetQuestion("files.two.planet.internal.", dns.TypeAAAA))
	if len(noData.Answer) != 1 || len(noData.Ns) != 1 {
		t.Errorf("an alias without such a record: want the CNAME and an SOA, got %v", noData)
	}
	if got, err := one.Lookup(t.Context(), "dc.corp.example"); !one.Resolves("dc.corp.example") || one.Resolves("example.net") || fmt.Sprint(got) != "[10.2.0.10]" {
		t.Errorf("Lookup: got %v, %v", got, err)
	}
	if got := fmt.Sprint(one.Domains(), three.Domains()); got != "[corp.example lab.corp.example] [corp.example]" {
		t.Errorf("domains of other sites: %s", got)
	}
	three.publish(meshtypes.Names{})
	one.want(lan, "other.lab.corp.example A", "SERVFAIL")
	three.wantFinding("set dns.server")
}

func TestBoundaryAppliesToDomains(t *testing.T) {
	m := newMesh(t)
	one, two := m.granted("one", 1), m.granted("two", 2, "corp.example", "office.lan")
	m.ca.Organisation("uni")
	uni := m.granted("uni", 3, "dc.corp.example", "home.lan", "uni.example", "uni.internal")
	two.publish(meshtypes.Names{BackupServers: newServer(t, "dc.corp.example. A 10.2.0.10").at})
	uni.publish(meshtypes.Names{BackupServers: newServer(t, "dc.corp.example. A 10.3.0.66").at})
	one.cfg.ResolverFile = filepath.Join(t.TempDir(), "resolv.conf")
	if err := os.WriteFile(one.cfg.ResolverFile, []byte("search home.lan\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	one.want(lan, "dc.corp.example A", "NOERROR 10.2.0.10")
	one.wantFinding("dc.corp.example of organisation uni is not used, because it lies within corp.example of organisation planet")
	for _, tc := range []struct {
		strict bool
		accept []meshtypes.Import
		want   string
	}{
		{false, nil, "[corp.example home.lan office.lan uni.example uni.internal]"},
		{true, nil, "[office.lan uni.internal]"},
		{false, []meshtypes.Import{{}}, "[]"},
		{true, []meshtypes.Import{{Domain: "example", From: "uni"}}, "[dc.corp.example uni.example]"},
		{true, []meshtypes.Import{{Domain: "www.uni.example", From: ""}, {Domain: "office.lan", From: "uni"}}, "[www.uni.example]"},
		{false, []meshtypes.Import{
			{Domain: "corp.example", From: "planet"}, {Domain: "dc.corp.example", From: "uni"},
		}, "[corp.example dc.corp.example]"},
		{false, []meshtypes.Import{{Domain: "corp.example", From: ""}}, "[corp.example]"},
	} {
		one.cfg.Strict = tc.strict
		if one.SetImports(tc.accept); fmt.Sprint(one.Domains()) != tc.want {
			t.Errorf("strict %v, accept %v: got %v, want %s", tc.strict, tc.accept, one.Domains(), tc.want)
		}
	}
	one.want(lan, "www.uni.example A", "REFUSED")
	if got := fmt.Sprint(one.List(t.Context())); !strings.Contains(got, "{uni.example it is not within the accept list}") {
		t.Errorf("List: %s", got)
	}
}

func TestStrictGatewayServesOnlyListedDomains(t *testing.T) {
	m := newMesh(t)
	one, two := m.granted("one", 1), m.granted("two", 2, "corp.example")
	settings := meshtypes.Names{BackupServers: newServer(t, "dc.corp.example. A 10.2.0.10").at, Domains: []string{"other.example"}}
	two.cfg.Strict = true
	two.publish(meshtypes.Names{BackupServers: settings.BackupServers})
	one.want(lan, "dc.corp.example A", "SERVFAIL")
	two.wantFinding("list the domain in dns.domains")
	two.publish(settings)
	two.wantFinding("meshd grants add gw-two --domain other.example")
	settings.Domains = []string{"corp.example"}
	two.publish(settings)
	one.want(lan, "dc.corp.example A", "NOERROR 10.2.0.10")
}

func TestOtherNamesAreOnlyForClientsAtTheSite(t *testing.T) {
	m := newMesh(t)
	m.attachPhone()
	one, two := m.granted("one", 1), m.granted("two", 2)
	upstream := newServer(t, "www.example.org. A 198.51.100.7", "evil.example.org. CNAME nas.one.planet.internal.", "nas.one.planet.internal. A 198.51.100.66")
	for _, client := range []string{lan, "127.0.0.1", container} { // without any upstream server
		one.want(client, "www.example.org A", "REFUSED")
	}
	one.publish(meshtypes.Names{Hosts: hosts("nas 10.1.0.5"), Upstream: append(closedPort(t), upstream.at...)})
	for _, client := range []string{"10.2.0.9", "192.0.2.1"} {
		one.want(client, "www.example.org A", "REFUSED")
	}
	req := peerapi.Request{Object: statetest.Must(question{name: "www.example.org.", qtype: dns.TypeA}.query(true).Pack())}
	if err := one.HandleResolve(t.Context(), two.Self.ID, req, new(peerapi.Response)); !errors.Is(err, errNotOurs) || upstream.queries.Load() > 0 {
		t.Errorf("a gateway asks: got %v, and the upstream server has %d queries", err, upstream.queries.Load())
	}
	one.want(phone, "www.example.org A", "NOERROR 198.51.100.7")
	one.want(phone, "WWW.example.org A", "NOERROR 198.51.100.7")
	if n := upstream.queries.Load(); n != 1 {
		t.Errorf("the upstream server has %d queries, want 1", n)
	}
	one.want(lan, "www.example.org A", "NOERROR 198.51.100.7")
	one.want("10.2.0.9", "www.example.org A", "REFUSED") // although it is cached
	one.want(phone, "evil.example.org A", "NOERROR nas.one.planet.internal. 10.1.0.5")

	one.publish(meshtypes.Names{Upstream: closedPort(t)})
	one.want(phone, "www.example.org A", "SERVFAIL")
	if !one.checkServers(t.Context()) || one.Report.Counters()["dns.upstream-failed"] != 1 {
		t.Errorf("the failure is not reported: %v", one.Report.Counters())
	}
	one.wantFinding("set dns.upstream")
}

func TestUpstreamDefaultsToTheResolversOfTheHost(t *testing.T) {
	one := newMesh(t).granted("one", 1)
	one.cfg.ResolverFile = filepath.Join(t.TempDir(), "resolv.conf")
	if err := os.WriteFile(one.cfg.ResolverFile, []byte("nameserver 192.0.2.53\nnameserver fe80::1%eth0\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if got := fmt.Sprint(one.upstream()); got != "[192.0.2.53:53 [fe80::1%eth0]:53]" {
		t.Errorf("got %s", got)
	}
	// The answer is cached, so that no query goes to those addresses.
	q := question{name: "www.example.org.", qtype: dns.TypeA}
	one.cache.get(t.Context(), cacheKey{question: q}, func() answer {
		return answer{records: []dns.RR{addressRecord(q.name, netip.MustParseAddr("198.51.100.7"), maxTTL)}}
	})
	one.want(lan, "www.example.org A", "NOERROR 198.51.100.7")
	one.want("192.0.2.1", "www.example.org A", "REFUSED")
}

func TestExitNodeResolvesOtherNamesOrNobodyDoes(t *testing.T) {
	for _, tc := range []struct {
		name, exit   string
		roles        []string
		offers, down bool
		want         string
	}{
		{"permitted and offered", "two", []string{"exit"}, true, false, "NOERROR 198.51.100.7"},
		{"qualified", "planet/two", []string{"exit"}, true, false, "NOERROR 198.51.100.7"},
		{"of another organisation", "uni/two", []string{"exit"}, true, false, "SERVFAIL"},
		{"not offered", "two", []string{"exit"}, false, false, "SERVFAIL"},
		{"not permitted", "two", nil, true, false, "SERVFAIL"},
		{"down", "two", []string{"exit"}, true, true, "SERVFAIL"},
		{"unknown", "three", []string{"exit"}, true, false, "SERVFAIL"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			m := newMesh(t)
			m.attachPhone()
			one, two, local := m.granted("one", 1), m.granted("two", 2, tc.roles...), newServer(t)
			one.cfg.ExitNode, two.cfg.OfferExit, two.down = tc.exit, tc.offers, tc.down
			one.publish(meshtypes.Names{Upstream: local.at})
			two.publish(meshtypes.Names{Upstream: newServer(t, "www.example.org. A 198.51.100.7").at})
			one.want(lan, "www.example.org A", tc.want)
			one.want(phone, "www.example.org A", tc.want)
			one.want("10.2.0.9", "www.example.org A", "REFUSED")
			if _, err := one.Lookup(t.Context(), "www.example.org"); !one.Resolves("www.example.org") || (err == nil) != (tc.want != "SERVFAIL") {
				t.Errorf("Lookup: %v", err)
			}
			_, err := two.answerGateway(t.Context(), one.Self.ID, question{name: "www.example.org.", qtype: dns.TypeA}.query(true))
			if serves := tc.offers && tc.roles != nil; (err == nil) != serves || local.queries.Load() > 0 {
				t.Errorf("the exit node answers with %v, and %d queries have leaked", err, local.queries.Load())
			}
		})
	}
}

func TestExitNodeRevealsOnlyThePublicDNSToPermittedMembers(t *testing.T) {
	m := newMesh(t)
	one, two, three := m.granted("one", 1), m.granted("two", 2, "exit", "corp.example"), m.granted("three", 3)
	one.cfg.ExitNode, three.cfg.ExitNode, two.cfg.OfferExit, two.cfg.Strict, m.offline = "two", "two", true, true, "three"
	one.SetImports([]meshtypes.Import{{}})
	one.publish(meshtypes.Names{})
	three.publish(meshtypes.Names{})
	two.publish(meshtypes.Names{Upstream: newServer(t,
		"www.example.org. A 198.51.100.7", "www.example.org. A 192.168.99.2", "www.example.org. AAAA fd99::2", "www.example.org. HTTPS 1 . ipv4hint=192.168.99.2",
		"alias.example.org. CNAME dc.corp.example.", "dc.corp.example. TXT secret", "vault.lan. TXT secret", "listed.example.org. A 127.0.0.2",
		"git.example.org. A 10.1.0.5", "git.example.org. A 10.2.0.5", "git.example.org. A 10.3.0.5", "git.example.org. A "+deniedHost,
		"2.99.168.192.in-addr.arpa. PTR vault.lan.", "7.100.51.198.in-addr.arpa. PTR www.example.org.",
	).at})
	for question, want := range map[string]string{
		"www.example.org A":     "NOERROR 198.51.100.7",
		"git.example.org A":     "NOERROR 10.1.0.5 10.2.0.5 10.3.0.5",
		"www.example.org AAAA":  "NOERROR",
		"www.example.org HTTPS": "NOERROR",
		"listed.example.org A":  "NOERROR 127.0.0.2",
		"alias.example.org TXT": "NOERROR dc.corp.example.",
		"dc.corp.example TXT":   "REFUSED",
		"vault.lan TXT":         "NXDOMAIN",
		"192.168.99.2 PTR":      "NXDOMAIN",
		"198.51.100.7 PTR":      "NOERROR www.example.org.",
	} {
		one.want(lan, question, want)
	}
	three.want("10.3.0.9", "www.example.org A", "REFUSED")
}

// The server replies only when it has all queries, so they must be pending at the same time.
func TestQueriesShareAStreamAndATCPConnection(t *testing.T) {
	m := newMesh(t)
	one, two, own := m.granted("one", 1), m.granted("two", 2, "corp.example"), newServer(t)
	var seen sync.Map
	var count atomic.Int32
	all := make(chan struct{})
	hold := func(query *dns.Msg) {
		if _, again := seen.LoadOrStore(query.Question[0].Name, true); !again && count.Add(1) == maxPipelined {
			close(all)
		}
		select {
		case <-all:
		case <-t.Context().Done():
		}
	}
	own.before.Store(&hold)
	two.publish(meshtypes.Names{BackupServers: own.at})
	udp, tcp := mustListen(t)
	go func() { _ = one.Serve(t.Context(), udp, tcp) }()
	conn := statetest.Must(dns.Dial("tcp", tcp.Addr().String()))
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(testwait.Deadline))
	names := map[uint16]string{}
	for id := range uint16(maxPipelined) {
		query := new(dns.Msg).SetQuestion(fmt.Sprintf("host%d.corp.example.", id), dns.TypeA)
		query.Id, names[id] = id, query.Question[0].Name
		if err := conn.WriteMsg(query); err != nil {
			t.Fatal(err)
		}
	}
	for range maxPipelined {
		if reply, err := conn.ReadMsg(); err != nil || reply.Rcode != dns.RcodeNameError || reply.Question[0].Name != names[reply.Id] {
			t.Fatalf("got %v, %v", reply, err)
		}
	}
	if n := one.streams.Load(); n != 1 {
		t.Errorf("%d streams, want 1", n)
	}
}

func TestSilentServerIsAFinding(t *testing.T) {
	one := newMesh(t).granted("one", 1)
	working := newServer(t, "pc.one.planet.internal. A 10.1.0.5").at
	one.publish(meshtypes.Names{BackupServers: append(closedPort(t), working...)})
	one.want(lan, "pc.one.planet.internal A", "NOERROR 10.1.0.5")
	one.checkServers(t.Context())
	one.wantFinding("does not answer queries of this gateway")
	if one.publish(meshtypes.Names{BackupServers: working}); one.checkServers(t.Context()) || len(one.Report.Findings()) > 0 {
		t.Errorf("findings %v", one.Report.Findings())
	}
}

func TestCache(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var c cache
		var fetches atomic.Int32
		get := func(ctx context.Context, name string, a answer) answer {
			return c.get(ctx, cacheKey{question: question{name: name}}, func() answer {
				fetches.Add(1)
				time.Sleep(time.Second) // virtual, as below
				return statetest.Must(unpackAnswer(a.pack(0)))
			})
		}
		for name, tc := range map[string]struct {
			answer  answer
			seconds int
		}{
			"positive":    {answer{records: []dns.RR{addressRecord("a.", netip.IPv6Loopback(), 60)}}, 60},
			"for years":   {answer{records: []dns.RR{addressRecord("a.", netip.IPv6Loopback(), 1<<30)}}, maxTTL},
			"negative":    {answer{rcode: dns.RcodeNameError, authority: []dns.RR{soa("a.")}}, negativeTTL},
			"without SOA": {nameError, 0},
			"failure":     {serverFailure, 0},
		} {
			fetches.Store(0)
			var clients sync.WaitGroup
			for range 10 {
				clients.Go(func() { get(t.Context(), name, tc.answer) })
			}
			clients.Wait()
			if tc.seconds > 0 {
				time.Sleep(time.Duration(tc.seconds-1) * time.Second)
				if left := get(t.Context(), name, tc.answer).all()[0].Header().Ttl; left != 1 {
					t.Errorf("%s: TTL %d a second before the end", name, left)
				}
				time.Sleep(time.Second)
			}
			if get(t.Context(), name, tc.answer); fetches.Load() != 2 {
				t.Errorf("%s: %d queries, want 2", name, fetches.Load())
			}
		}
		for i := range maxCached + 10 {
			get(t.Context(), fmt.Sprint(i), answer{authority: []dns.RR{soa("a.")}})
		}
		if len(c.entries) > maxCached {
			t.Errorf("%d entries", len(c.entries))
		}
	})
}

// RFC 8906, section 8, RFC 6891, section 7, and RFC 3225, section 3.
func TestErrorsHaveAnOPTRecordAndDOIsEchoed(t *testing.T) {
	one := newMesh(t).granted("one", 1)
	udp, tcp := mustListen(t)
	go func() { _ = one.Serve(t.Context(), udp, tcp) }()
	for want, change := range map[int]func(*dns.Msg){
		dns.RcodeSuccess:        func(*dns.Msg) {},
		dns.RcodeNotImplemented: func(m *dns.Msg) { m.Opcode = 15 },
		dns.RcodeFormatError:    func(m *dns.Msg) { m.Question = nil },
	} {
		for _, network := range []string{"udp", "tcp"} {
			query := new(dns.Msg).SetQuestion("planet.internal.", dns.TypeSOA).SetEdns0(udpSize, true)
			query.AuthenticatedData = true
			change(query)
			reply, _, err := (&dns.Client{Net: network, Timeout: testwait.Deadline}).Exchange(query, tcp.Addr().String())
			if err != nil || reply.Rcode != want || reply.AuthenticatedData || reply.IsEdns0() == nil || !reply.IsEdns0().Do() {
				t.Errorf("%s: want %s, got %v, %v", network, dns.RcodeToString[want], reply, err)
			}
		}
	}
}

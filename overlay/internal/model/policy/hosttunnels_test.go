package policy

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
)

func TestEveryRuleFiltersAHostTunnel(t *testing.T) {
	list := func(text string) []netip.Prefix { return []netip.Prefix{netip.MustParsePrefix(text)} }
	m := &site.Model{Attachments: []site.Attachment{
		{HostTunnel: &site.HostTunnel{Addresses: list("10.8.0.1/24")}, Certificates: map[string][]netip.Prefix{"bob": list("10.8.0.3/32")}},
		{Prefixes: list("10.66.0.7/32")},
	}}
	self := Member{Site: "hq", Clients: site.ClientsOf(m.Attachments, nil), HostTunnels: HostTunnelsOf(m, nil, nil)}
	const anna, bob, phone, lan = "10.8.0.2", "10.8.0.3", "10.66.0.7", "192.168.1.2"
	for _, tt := range []struct {
		acl, from, to string
		allowed       bool
	}{
		{"deny from any to any", anna, lan, false},
		{"deny from any to any", lan, anna, false},
		{"deny from any to any", anna, bob, false},
		{"deny from site:hq to 0.0.0.0/0", anna, lan, false},
		{"deny from any to any", phone, lan, false},
		{"deny from any to any", lan, phone, false},
		{"deny from any to any", anna, phone, false},
		{"deny from any to any", phone, anna, false},
		{"deny from cert:hq/bob to any", bob, lan, false},
		{"deny from cert:hq/bob to any", anna, lan, true},
		{"deny from any to 10.8.0.0/24", lan, anna, false},
		{"allow from any to 192.168.1.2\ndeny from 10.8.0.0/24 to any", anna, lan, true},
	} {
		rules, err := Parse("acl", tt.acl)
		if err != nil {
			t.Fatal(err)
		}
		filter := At(self, rules, nil)
		flow := Flow{From: netip.MustParseAddr(tt.from), To: netip.MustParseAddr(tt.to)}
		if got := filter.Inside().Admits(flow); got != tt.allowed {
			t.Errorf("%+v: got %v", tt, got)
		}
	}
}

func TestScopeOfABuiltInRuleDecidesForAHostTunnel(t *testing.T) {
	subnet := netip.MustParsePrefix("10.8.0.0/24")
	self := Member{HostTunnels: HostTunnels{exist: true, forwarded: []netip.Prefix{netip.MustParsePrefix("10.66.0.7/32")}}}
	const client, phone, server = "10.8.0.2", "10.66.0.7", "10.8.0.1"
	for _, tt := range []struct {
		rule    Rule
		from    string
		allowed bool
	}{
		{Rule{}, client, false},
		{Rule{OnlyForwarded: true, To: Who{Prefix: subnet}}, client, true},
		{Rule{OnlyForwarded: true, To: Who{Prefix: subnet}}, phone, false},
	} {
		flow := Flow{From: netip.MustParseAddr(tt.from), To: netip.MustParseAddr(server)}
		if got := At(self, []Rule{tt.rule}, nil).Inside().Admits(flow); got != tt.allowed {
			t.Errorf("%+v: got %v", tt, got)
		}
	}
}

// withTunnel gives the first member of a mesh a host tunnel with the subnet 10.8.0.0/24, and further attachments.
func withTunnel(mesh Mesh, further ...site.Attachment) Mesh {
	tunnel := site.Attachment{HostTunnel: &site.HostTunnel{Addresses: []netip.Prefix{netip.MustParsePrefix("10.8.0.1/24")}}}
	m := &site.Model{Self: site.Member{Granted: mesh.Members[0].Granted}, Attachments: append(further, tunnel)}
	others := slices.Clone(mesh.Members[1:])
	for i := range others {
		others[i].Prefixes = others[i].Granted
	}
	mesh.Members[0].HostTunnels = HostTunnelsOf(m, others, nil)
	return mesh
}

func TestFlowGetsTheSameVerdictThroughAHostTunnelAsThroughTheOverlay(t *testing.T) {
	mesh := newMesh()
	mesh.Members = append(mesh.Members, member("planet", "oslo", "fd00::4", "10.4.0.0/24", "2001:db8:4::/64"))
	mesh = withTunnel(mesh)
	self := mesh.Members[0]
	sources := strings.Fields("any org:planet org:uni site:zurich site:lima site:oslo site:uni-main 10.0.0.0/8 10.1.0.0/25 10.2.0.0/25")
	inbound := strings.Fields("any site:zurich site:lima site:oslo 10.0.0.0/8 10.1.0.0/25 10.4.0.0/25")
	outbound := strings.Fields("any org:uni site:uni-main 10.3.0.0/25")
	ownSources := strings.Fields("any site:zurich site:lima 10.1.0.0/25")
	random := rand.New(rand.NewPCG(1, 2))
	pick := func(words ...string) string { return words[random.IntN(len(words))] }
	for range 300 {
		var acl string
		for range 1 + random.IntN(5) {
			if random.IntN(4) == 0 {
				acl += fmt.Sprintln("outbound", pick("allow", "deny"), "from", pick(ownSources...), "to", pick(outbound...))
			} else {
				acl += fmt.Sprintln(pick("allow", "deny"), "from", pick(sources...), "to", pick(inbound...), pick("", "tcp 22", "tcp 80"))
			}
		}
		f := mustParse(t, acl)
		f.BindPrefixes(mesh.HolderOf)
		filter := At(self, f.Rules, nil)
		filter.BesideMesh = BesideMeshAt(self, f.Rules, f.Rules)
		for _, from := range mesh.Members {
			for _, to := range mesh.Members {
				if from.Site == to.Site {
					continue
				}
				overlay := At(to, f.Rules, []Member{from})
				if to.Organisation != mesh.Organisation {
					overlay = At(from, f.Rules, []Member{to}).Outbound()
				}
				for _, host := range []byte{5, 200} {
					source, destination := from.Granted[0].Addr().As4(), to.Granted[0].Addr().As4()
					source[3], destination[3] = host, host
					flow := Flow{netip.AddrFrom4(source), netip.AddrFrom4(destination), TCP, 22}
					if got, want := filter.Inside().Match(flow), overlay.Match(flow); got.Allow != want.Allow {
						t.Fatalf("%v: the tunnel gives %+v, and the overlay %+v, with\n%s", flow, got, want, acl)
					}
				}
			}
		}
	}
}

func TestAttachedRouterKeepsItsTranslatedSourceBesideAHostTunnel(t *testing.T) {
	peer := netip.MustParseAddr("10.90.0.2")
	router := site.Attachment{Peers: []netip.Addr{peer}, PeerSources: map[netip.Addr]netip.Addr{peer: netip.MustParseAddr("10.1.0.129")}}
	self := withTunnel(newMesh(), router).Members[0]
	for source, allowed := range map[string]bool{"10.1.0.128/25": true, "10.1.0.0/25": false} {
		rules := mustParse(t, "allow from "+source+" to site:lima\ndeny from any to any").Rules
		if got := BesideMeshAt(self, rules, rules).Admits(Flow{From: peer, To: netip.MustParseAddr("10.2.0.5")}); got != allowed {
			t.Errorf("a rule for %s allows the router: %v", source, got)
		}
	}
}

func TestTestsAndPlansCoverClientsWithoutAGrant(t *testing.T) {
	mesh := withTunnel(newMesh())
	f := mustParse(t, "allow from 10.8.0.0/24 to 10.1.0.0/24\ndeny from any to any\ntest deny from any to 10.1.0.2 tcp 22")
	if _, err := f.Check(t.Context(), mesh); err == nil || !strings.Contains(err.Error(), "line 1 allows tcp from 10.8.0.0") {
		t.Errorf("got %v, want a failed test", err)
	}
	changes, _ := Diff(t.Context(), State{Mesh: mesh, Rules: f.Rules[1:]}, State{Mesh: mesh, Rules: f.Rules})
	if len(changes) != 1 || changes[0].From != "zurich (10.8.0.0/24)" || changes[0].To != "zurich (10.1.0.0/24)" {
		t.Errorf("got %+v, want the connections from the clients to the LAN", changes)
	}
}

func TestRulesForThisSiteAndOrganisationAtATunnelInPlace(t *testing.T) {
	list := func(text string) []netip.Prefix { return []netip.Prefix{netip.MustParsePrefix(text)} }
	const client, router, foreignRouter = "10.8.0.2", "10.255.1.2", "10.255.2.2"
	m := &site.Model{Attachments: []site.Attachment{
		{HostTunnel: &site.HostTunnel{Addresses: list("10.8.0.1/24")}},
		{HostTunnel: &site.HostTunnel{Addresses: list("10.255.1.1/30"), PointToPoint: true}},
	}}
	uni := Member{Organisation: "uni", Site: "uni-main", Prefixes: list("10.3.0.0/24"), FarEnds: list(foreignRouter + "/32")}
	onlySite := []Rule{{Allow: true, From: Who{Site: "hq"}}, {}}
	for _, tt := range []struct {
		rules   []Rule
		others  []Member
		from    string
		allowed bool
	}{
		{onlySite, nil, client, true},
		{onlySite, nil, router, false},
		{onlySite, []Member{uni}, client, true},
		{onlySite, []Member{uni}, router, false},
		{DenyOthers("planet", ""), nil, router, true},
		{DenyOthers("planet", ""), []Member{uni}, router, true},
		{DenyOthers("planet", ""), []Member{uni}, foreignRouter, false},
	} {
		self := Member{Organisation: "planet", Site: "hq", HostTunnels: HostTunnelsOf(m, tt.others, nil)}
		filter := At(self, tt.rules, nil)
		filter.BesideMesh = BesideMeshAt(self, tt.rules, tt.rules)
		if got := filter.Inside().Admits(Flow{From: netip.MustParseAddr(tt.from), To: netip.MustParseAddr("10.1.0.5")}); got != tt.allowed {
			t.Errorf("%+v: got %v", tt, got)
		}
	}
}

// withRouter gives the first member of a mesh a point-to-point tunnel to 10.255.0.2, and the second LAN 192.168.7.0/24.
// The host routes the networks through that tunnel.
func withRouter(mesh Mesh, networks ...netip.Prefix) Mesh {
	near := netip.MustParsePrefix("10.255.0.1/32")
	tunnel := &site.HostTunnel{Addresses: []netip.Prefix{near}, Peer: netip.MustParseAddr("10.255.0.2"), PointToPoint: true}
	attachments := []site.Attachment{{Local: []netip.Addr{near.Addr()}, HostTunnel: tunnel}}
	m := &site.Model{Self: site.Member{Granted: mesh.Members[0].Granted}, Attachments: attachments}
	others := slices.Clone(mesh.Members[1:])
	for i := range others {
		others[i].Prefixes = others[i].Granted
	}
	far := site.TunnelRouter{Addresses: attachments[0].FarEnd(), Networks: networks}
	mesh.Members[0].HostTunnels = HostTunnelsOf(m, others, []netip.Prefix{near, netip.MustParsePrefix("192.168.7.1/24")}, far)
	return mesh
}

func TestTestLinesGiveTheFarEndTheVerdictOfTheFilter(t *testing.T) {
	const denyLima, allowRouter = "deny from site:lima to any\n", "allow from 10.255.0.2 to any\n"
	for _, tt := range []struct{ acl, failure, warning string }{
		{denyLima + "test allow from 10.255.0.2 to site:zurich", "line 1 denies tcp from 10.255.0.2 to 10.1.0.0", ""},
		{denyLima + "test deny from 10.255.0.2 to site:zurich", "", ""},
		{denyLima + "test deny from site:lima to site:zurich", "", ""},
		{denyLima + "test allow from site:zurich to site:zurich", "", ""},
		{denyLima + "test allow from 10.255.0.2 to site:lima", "line 1 denies tcp from 10.255.0.2 to 10.2.0.0", ""},
		{"allow from site:zurich to any\ndeny from any to any\ntest deny from 10.255.0.2 to site:lima", "", ""},
		{allowRouter + "deny from any to any\ntest deny from any to site:lima", "line 1 allows tcp from 10.255.0.2 to 10.2.0.0", ""},
		{allowRouter + denyLima + "test deny from site:lima to site:zurich", "", "line 1 allows tcp from 10.255.0.2 to 10.1.0.0"},
	} {
		warnings, err := mustParse(t, tt.acl).Check(t.Context(), withRouter(newMesh()))
		if (err != nil) != (tt.failure != "") || !strings.Contains(fmt.Sprint(err), tt.failure) {
			t.Errorf("%s: got the error %v, want %q", tt.acl, err, tt.failure)
		}
		warnings = slices.DeleteFunc(warnings, func(w string) bool { return !strings.Contains(w, "tunnel") && !strings.Contains(w, "not run") })
		if (len(warnings) > 0) != (tt.warning != "") || !strings.Contains(fmt.Sprint(warnings), tt.warning) {
			t.Errorf("%s: got the warnings %q, want %q", tt.acl, warnings, tt.warning)
		}
	}
}

func TestPlanListsWhatTheFarEndLoses(t *testing.T) {
	mesh := withRouter(newMesh())
	rules := mustParse(t, "deny from site:lima to 10.1.0.0/25 tcp 22").Rules
	changes, _ := Diff(t.Context(), State{Mesh: mesh}, State{Mesh: mesh, Rules: rules})
	var got []string
	for _, c := range changes {
		got = append(got, fmt.Sprint(c.Allow, " ", c.From, " to ", c.To))
	}
	want := []string{"false lima (10.2.0.0/24) to zurich (10.1.0.0/25)", "false zurich (10.255.0.2/32) to zurich (10.1.0.0/25)"}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestTestLinesCoverTheNetworksThatARoutingDaemonHasLearnt(t *testing.T) {
	for _, networks := range []int{1, 2000} {
		var routed []netip.Prefix
		for i := range networks {
			routed = append(routed, netip.MustParsePrefix(fmt.Sprintf("172.%d.%d.0/24", 16+i/128, i%128*2)))
		}
		mesh := withRouter(newMesh())
		mesh.Members[0].HostTunnels = mesh.Members[0].HostTunnels.WithRoutes(routed)
		f := mustParse(t, "allow from 172.16.0.0/24 to any\ndeny from any to any\ntest deny from any to site:zurich")
		if _, err := f.Check(t.Context(), mesh); err == nil || !strings.Contains(err.Error(), "line 1 allows tcp from 172.16.0.0") {
			t.Errorf("%d networks: got %v, want a failed test", networks, err)
		}
	}
}

func TestDenyRuleForASiteSparesTheOtherLinksOfTheHost(t *testing.T) {
	rules := mustParse(t, "deny from site:lima to any").Rules
	filter := GatewayFilter(withRouter(newMesh()).Members[0], rules, rules, nil).Inside()
	for from, allowed := range map[string]bool{"192.168.7.5": true, "10.255.0.1": true, "192.168.8.5": false, "10.255.0.2": false} {
		if got := filter.Admits(ssh(from, "10.1.0.5")); got != allowed {
			t.Errorf("from %s: got %v", from, got)
		}
	}
}

func TestRulesForTunnelAddressesAreNeitherRefusedNorCalledIneffective(t *testing.T) {
	f := mustParse(t, "allow from 10.255.0.0/16 to 10.255.0.0/16\nallow from 10.255.0.0/16 to 224.0.0.0/24\n"+
		"allow from fe80::/10 to fe80::/10\nallow from fe80::/10 to ff02::/16\n"+
		"allow from 10.255.0.0/16 to site:zurich tcp 179\ndeny from site:lima to site:zurich")
	mesh := newMesh()
	if len(mesh.Warnings(f.Rules)) == 0 {
		t.Error("a mesh without a tunnel gets no warning")
	}
	mesh.Members[0].HasHostTunnel = true
	if err, warnings := f.CheckAllowRules(mesh), mesh.Warnings(f.Rules); err != nil || len(warnings) > 0 {
		t.Errorf("got %v, and the warnings %v", err, warnings)
	}
}

func TestDenyRuleForANetworkCoversTheRouterInFrontOfIt(t *testing.T) {
	const denyAll, lan, lima, near = "deny from 192.168.4.0/24 to any", "10.1.0.5", "10.2.0.5", "10.255.0.1"
	const ospf = Protocol(89)
	for _, tt := range []struct {
		acl, to  string
		protocol Protocol
		port     uint16
		allowed  bool
	}{
		{denyAll, lan, TCP, 22, false},
		{denyAll, lan, TCP, 179, false},
		{denyAll, lima, TCP, 22, false},
		{denyAll, near, TCP, 22, false},
		{denyAll, near, UDP, 53, false},
		{denyAll, near, TCP, 179, true},
		{denyAll, near, UDP, 3784, true},
		{denyAll, near, ospf, 0, true},
		{denyAll, "224.0.0.5", ospf, 0, true},
		{denyAll + " tcp 22", near, TCP, 22, false},
		{denyAll + " tcp 22", near, TCP, 23, true},
		{denyAll + " tcp 179", near, TCP, 179, true},
		{"deny from 192.168.4.0/24 to 10.1.0.128/25", lan, TCP, 22, true},
		{"deny from 192.168.7.0/24 to any", lan, TCP, 22, true}, // a LAN within the summary route
		{"deny from 172.16.0.0/24 to any", lan, TCP, 22, true},  // only the default route leads there
		{"allow from 10.255.0.2 to any\n" + denyAll, lan, TCP, 22, true},
	} {
		for _, members := range []int{1, len(newMesh().Members)} {
			mesh := newMesh()
			mesh.Members = mesh.Members[:members]
			self := withRouter(mesh, netip.MustParsePrefix("192.168.0.0/16"), netip.MustParsePrefix("128.0.0.0/1")).Members[0]
			rules := mustParse(t, tt.acl).Rules
			flow := Flow{netip.MustParseAddr("10.255.0.2"), netip.MustParseAddr(tt.to), tt.protocol, tt.port}
			if got := GatewayFilter(self, rules, rules, nil).Inside().Admits(flow); got != tt.allowed {
				t.Errorf("%+v with %d members: got %v", tt, members, got)
			}
		}
	}
	f := mustParse(t, "allow from 10.255.0.2 to any\n"+denyAll+"\ntest "+denyAll)
	warnings, err := f.Check(t.Context(), withRouter(newMesh(), netip.MustParsePrefix("192.168.4.0/24")))
	if err != nil || !strings.Contains(fmt.Sprint(warnings), "line 1 allows tcp from 10.255.0.2") {
		t.Errorf("got %q, %v; want a warning of the translated source", warnings, err)
	}
}

package policy

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

func FuzzBoundary(f *testing.F) {
	for _, lines := range []string{"", "#= imports:\n", "#= imports: 10.0.0.0/8@a a.test@\nallow from org:uni to any\ndeny from any to any\n", "deny"} {
		f.Add("allow from any to any icmp" + markDocument + lines)
	}
	f.Fuzz(func(t *testing.T, text string) {
		signed, b := CutBoundary(text, "uni")
		if again, err := b.Append(signed, "uni"); err == nil && again != text {
			t.Errorf("%q becomes %q", text, again)
		}
	})
}

func threeSites() (members []Member) {
	for n, organisation := range []string{"uni", "uni", "eth"} {
		lan := []netip.Prefix{netip.MustParsePrefix(fmt.Sprintf("10.0.%d.0/24", n))}
		members = append(members, Member{Organisation: organisation, Site: fmt.Sprint("s", n), Prefixes: lan, Granted: lan})
	}
	return members
}

func TestNarrowedRulesAllowWhatBothListsAllow(t *testing.T) {
	testwait.Slow(t)
	r := rand.New(rand.NewPCG(1, 2))
	pick := func(words ...string) string { return words[r.IntN(len(words))] }
	draw := func() []Rule {
		var text strings.Builder
		for range r.IntN(5) {
			fmt.Fprintln(&text, pick("allow", "deny"), "from", pick("any", "org:uni", "org:eth", "site:s1", "10.0.2.0/25", "10.0.0.0/16"),
				"to", pick("any", "site:s0", "site:s1", "10.0.0.0/25", "internet", "192.0.2.0/24"), pick("", "tcp", "udp", "tcp 1-2", "tcp 2-3"))
		}
		rules, err := Parse("", text.String())
		if err != nil {
			t.Fatal(err)
		}
		return rules
	}
	members := threeSites()
	members[0].NotInternet = members[0].Granted // an exit
	for range 10000 {
		local, signed := draw(), draw()
		flow := Flow{netip.MustParseAddr(pick("10.0.1.1", "10.0.2.1", "10.0.2.200")), netip.MustParseAddr(pick("10.0.0.1", "10.0.0.200", "192.0.2.1")), TCP, uint16(1 + r.IntN(4))}
		allows := func(rules []Rule) bool { return At(members[0], rules, members[1:]).Match(flow).Allow }
		if got := allows(slices.Concat(Narrow(local, signed, members[0], members), signed)); got != (allows(local) && allows(signed)) {
			t.Fatalf("%v is allowed: %t; local %v, signed %v", flow, got, local, signed)
		}
		at := members[0]
		if r.IntN(2) == 0 {
			local = append(local, Rule{Allow: true, To: Who{DNS: true}})
		}
		rules := slices.Concat(Narrow(local, signed, at, members), signed)
		if MatchQueryWithin(at, rules, signed, members[2]).Allow && !MatchQuery(at, signed, members[2]).Allow {
			t.Fatalf("the local rules %v allow a DNS query that the document %v denies", local, signed)
		}
	}
}

func TestNarrowedRulesKeepTheirCertificates(t *testing.T) {
	r := rand.New(rand.NewPCG(3, 4))
	pick := func(words ...string) string { return words[r.IntN(len(words))] }
	draw := func() (lines []string) {
		for range r.IntN(4) {
			from := pick("any", "org:uni", "site:s0", "cert:s0/anna", "cert:s0/bob", "10.0.0.0/30")
			to := pick("any", "site:s0", "cert:s0/anna", "cert:s0/bob", "10.0.0.4/30")
			lines = append(lines, fmt.Sprint(pick("allow", "deny"), " from ", from, " to ", to, pick("", " tcp", " udp")))
		}
		return lines
	}
	members := threeSites()
	members[0].Clients = slices.Concat(clientAt("anna", "10.0.0.2"), clientAt("bob", "10.0.0.6"))
	members[0].OwnClients = members[0].Clients
	host := func() netip.Addr {
		return netip.MustParseAddr(pick("10.0.0.2", "10.0.0.3", "10.0.0.5", "10.0.0.6", "10.0.0.9"))
	}
	for range 3000 {
		local, errLocal := ParseLocal("uni", draw())
		signed, errSigned := Parse("", strings.Join(draw(), "\n"))
		if errLocal != nil || errSigned != nil {
			t.Fatal(errLocal, errSigned)
		}
		flow := Flow{host(), host(), TCP, 22}
		allows := func(rules []Rule) bool { return At(members[0], rules, members[1:]).Inside().Match(flow).Allow }
		if got := allows(slices.Concat(Narrow(local, signed, members[0], members), signed)); got != (allows(local) && allows(signed)) {
			t.Fatalf("%v is allowed: %t; local %v, signed %v", flow, got, local, signed)
		}
	}
}

func TestDiffNamesTheConnectionsThatChange(t *testing.T) {
	before, _ := Parse("", "allow from org:eth to site:s0 tcp 20-30\ndeny from org:eth to any")
	after, _ := Parse("", "outbound deny from site:s1 to any\nallow from org:eth to site:s0 tcp 22\nallow from 10.0.2.0/25 to site:s1 udp\ndeny from org:eth to any")
	want := []meshtypes.ConnectionChange{
		{Allow: false, From: "s2 (10.0.2.0/24)", To: "s0 (10.0.0.0/24)", Services: "tcp 20-21,23-30"},
		{Allow: true, From: "s2 (10.0.2.0/25)", To: "s1 (10.0.1.0/24)", Services: "udp"},
		{Allow: false, From: "s1 (10.0.1.0/24)", To: "s2 (10.0.2.0/24)", Services: "all protocols"},
	}
	mesh := Mesh{Organisation: "uni", Members: threeSites()}
	if got, complete := Diff(t.Context(), State{Mesh: mesh, Rules: before}, State{Mesh: mesh, Rules: after}); !complete || !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestDiffCoversMembersImportsAndQueries(t *testing.T) {
	const both = "[{%t s2 (10.0.2.0/24) s1 (10.0.1.0/24) all protocols} {%[1]t s1 s2 DNS queries for eth.test} {%[1]t s1 (10.0.1.0/24) s2 (10.0.2.0/24) all protocols}]"
	mesh := Mesh{Organisation: "uni", Members: threeSites()[1:]}
	mesh.Members[1].Domains = []string{"eth.test"}
	open := State{Mesh: mesh}
	absent := State{Mesh: Mesh{Organisation: "uni", Members: mesh.Members[1:]}}
	lan := mesh.Members[1].Granted[0]
	mistyped := []meshtypes.Import{{Prefix: lan, From: "teh"}, {Domain: "other.test"}}
	right := []meshtypes.Import{{Prefix: lan, From: "eth"}, {Domain: "test"}}
	noQueries, _ := Parse("", "deny from any to dns")
	for name, c := range map[string]struct {
		before, after State
		want          string
	}{
		"new site":         {absent, open, fmt.Sprintf(both, true)},
		"removed site":     {open, absent, fmt.Sprintf(both, false)},
		"mistyped imports": {open, State{Mesh: mesh, Imports: mistyped}, fmt.Sprintf(both, false)},
		"complete imports": {open, State{Mesh: mesh, Imports: right}, "[]"},
		"dns rule":         {open, State{Mesh: mesh, Rules: noQueries}, "[{false s2 s1 reverse DNS queries}]"},
	} {
		if got, _ := Diff(t.Context(), c.before, c.after); fmt.Sprint(got) != c.want {
			t.Errorf("%s: got %v, want %s", name, got, c.want)
		}
	}
	if got := mesh.CheckImports(slices.Concat(mistyped, right)); len(got) != 2 || !strings.Contains(got[0], "no organisation teh") {
		t.Errorf("warnings %q", got)
	}
}

func TestDocumentDecidesQueriesForEachSite(t *testing.T) {
	for text, want := range map[string]bool{
		"allow from site:s2 to site:s1 tcp 443\ndeny from any to any": false,
		"allow from site:s2 to 10.0.1.7\ndeny from any to any":        false,
		"deny from site:s2 to site:s0\nallow from any to any":         false,
		"allow from site:s2 to 10.0.0.7\ndeny from any to any":        true,
		"deny from site:s2 to site:s1":                                true,
		"deny from any to any\nallow from site:s2 to dns":             true,
	} {
		rules, _ := Parse("", text)
		members := threeSites()
		if got := MatchQuery(members[0], rules, members[2]).Allow; got != want {
			t.Errorf("%q: allowed %t", text, got)
		}
	}
	mesh := Mesh{Organisation: "uni", Members: threeSites()}
	mesh.Members[0].Domains = []string{"uni.test"}
	f, _ := ParseFile("", "deny from site:s1 to site:s0\ntest deny from site:s1 to site:s0")
	if got, err := f.Check(t.Context(), mesh); err != nil || !strings.Contains(fmt.Sprint(got), "from site:s1 to dns:s0") {
		t.Errorf("warnings %q, error %v", got, err)
	}
}

func TestQueryRulesDecideQueriesLikeAllRules(t *testing.T) {
	r := rand.New(rand.NewPCG(5, 6))
	pick := func(words ...string) string { return words[r.IntN(len(words))] }
	members := threeSites()
	at := members[0]
	for range 2000 {
		var lines []string
		for range r.IntN(5) {
			from, to := pick("any", "org:uni", "site:s1", "site:s2"), pick("dns", "dns:s0", "dns:s1")
			if r.IntN(3) > 0 {
				from = pick(from, members[2].Prefixes[0].String())
				to = pick("any", "site:s0", "site:s1", "10.0.0.4/30") + pick("", " tcp 22", " icmp")
			}
			lines = append(lines, fmt.Sprint(pick("allow", "deny"), " from ", from, " to ", to))
		}
		rules, err := Parse("", strings.Join(lines, "\n"))
		if err != nil {
			t.Fatal(err)
		}
		for _, from := range members {
			deciding := QueryRules(Member{Organisation: at.Organisation, Site: at.Site}, rules, from.Organisation != at.Organisation)
			if got, want := MatchQuery(at, deciding, from).Allow, MatchQuery(at, rules, from).Allow; got != want {
				t.Fatalf("%q: a query from %s is allowed: %t, want %t", lines, from.Site, got, want)
			}
		}
	}
}

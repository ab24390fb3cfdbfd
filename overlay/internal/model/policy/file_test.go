package policy

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
)

const groups = `group admins = site:lima, 10.9.0.0/24 # people
group all = group:admins site:uni/uni-main
allow from group:all to site:zurich tcp 22,80
deny from site:uni/uni-main to any
allow from site:zurich to any
test deny from org:uni to any udp
deny from any to any`

func mustParse(t *testing.T, text string) *File {
	t.Helper()
	f, err := ParseFile("p", text)
	if err != nil {
		t.Fatal(err)
	}
	return f
}

func member(organisation, site, overlay string, granted ...string) Member {
	m := Member{Organisation: organisation, Site: site, Overlay: netip.MustParseAddr(overlay)}
	for _, p := range granted {
		m.Granted = append(m.Granted, netip.MustParsePrefix(p))
	}
	m.Prefixes = append(slices.Clone(m.Granted), m.overlayPrefix())
	return m
}

func newMesh() Mesh {
	return Mesh{Organisation: "planet", Members: []Member{
		member("planet", "zurich", "fd00::1", "10.1.0.0/24"), member("planet", "lima", "fd00::2", "10.2.0.0/24"), member("uni", "uni-main", "fd00::3", "10.3.0.0/24"),
	}}
}

// checkSigned checks that the signed text has the same rules without its comments, and only plain rules.
func checkSigned(t *testing.T, f *File) {
	t.Helper()
	signed, err := f.Signed()
	if err != nil {
		return
	}
	var plain strings.Builder
	for line := range strings.Lines(signed) {
		words := wordsOf(line)
		if len(words) > 0 && (words[0] != "allow" && words[0] != "deny" || slices.ContainsFunc(words, isNewSyntax)) {
			t.Fatalf("%q is no plain rule", line)
		}
		fmt.Fprintln(&plain, strings.Join(words, " "))
	}
	again, err := ParseSigned("p", signed)
	if err != nil {
		t.Fatal(err)
	}
	for _, rules := range [][]Rule{again.Rules, mustParse(t, plain.String()).Rules} {
		if !slices.EqualFunc(f.Rules, rules, func(a, b Rule) bool {
			b.Line, b.Text = a.Line, a.Text
			if b.From.Site != "" {
				b.From.Organisation = a.From.Organisation
			}
			return a == b
		}) {
			t.Fatalf("%q is signed as %q", f.Text, signed)
		}
	}
}

func TestSignedTextGivesBackTheSourceUnlessItWasEdited(t *testing.T) {
	f := mustParse(t, groups)
	f.Bind(newMesh().Owner)
	checkSigned(t, f)
	signed, _ := f.Signed()
	got, err := ParseSigned("p", signed)
	if want := map[string]string{"lima": "planet", "zurich": "planet", "uni-main": "uni"}; err != nil || got.Text != groups || !slices.Equal(got.Rules, f.Rules) || !maps.Equal(got.Sites, want) {
		t.Fatalf("got %+v, %v from %s", got, err, signed)
	}
	edited := strings.Replace(signed, "allow from site:lima", "deny from site:lima", 1)
	if got, err := ParseSigned("p", edited); err != nil || got.Text != edited || got.Rules[0].Allow || got.Sites["zurich"] != "planet" {
		t.Errorf("after an edit: %+v, %v", got, err)
	}
}

func TestGroupsAreLimited(t *testing.T) {
	text := "group g0 = any\n"
	for n := range 40 {
		text += fmt.Sprintf("group g%d = group:g%d group:g%d\n", n+1, n, n)
	}
	for _, text := range []string{text, "group g = " + strings.Repeat("any ", 50) + "\ndeny from group:g to group:g"} {
		if _, err := ParseFile("p", text); !strings.Contains(fmt.Sprint(err), "at most") {
			t.Errorf("%.30q: %v", text, err)
		}
	}
}

func TestOnlyAllowRulesAreBoundToAnOrganisation(t *testing.T) {
	flow, heir := Flow{netip.MustParseAddr("10.3.0.1"), netip.MustParseAddr("10.1.0.1"), TCP, 22}, member("company", "uni-main", "fd00::4", "10.3.0.0/24")
	for text, line := range map[string]int{"allow from site:uni-main to any": 0, "deny from site:uni-main to any": 1, "allow from site:company/uni-main to any": 1} {
		f := mustParse(t, text)
		f.Bind(newMesh().Owner)
		if got := At(Member{}, f.Rules, []Member{heir}).Match(flow); got.Line != line {
			t.Errorf("%s: %+v", text, got)
		}
	}
	for rule, matches := range map[string]bool{"allow from site:uni-main to any": false, "allow from site:company/uni-main to any": true, "deny from site:uni-main to any": true} {
		rules, err := ParseLocal("planet", []string{rule})
		if got := At(Member{}, rules, []Member{heir}).Match(flow); err != nil || (got.Place() == "local rule 1") != matches {
			t.Errorf("local %s: %+v, %v", rule, got, err)
		}
	}
}

func TestRuleForTheAddressOfAMemberCoversItsOverlayAddress(t *testing.T) {
	laptop, server, gateway := member("planet", "a", "fd00::5", "10.99.0.5/32"), member("planet", "b", "fd00::6", "10.99.0.6/32"), newMesh().Members[0]
	standalone := server
	standalone.Standalone = true
	for _, tt := range []struct {
		rule     string
		from, to Member
		allowed  bool
	}{
		{"deny from any to 10.99.0.6", laptop, standalone, false},
		{"deny from 10.99.0.0/24 to 10.99.0.6", laptop, standalone, false},
		{"deny from 10.99.0.4 to any", laptop, standalone, true},
		{"deny from any to 10.99.0.6", laptop, server, false},
		{"deny from 10.1.0.0/24 to 10.99.0.0/24", gateway, server, false},
		{"deny from 10.1.0.0/25 to any\ndeny from 10.1.0.128/25 to any", gateway, server, false},
		{"deny from 10.1.0.0/25 to any", gateway, server, true},
		{"deny from any to 10.1.0.0/25", laptop, gateway, true},
		{"allow from 10.1.0.0/24 to any tcp\ndeny from 10.1.0.0/24 to any", gateway, server, false},
		{"deny from 10.1.0.0/24 to any", gateway, standalone, false},
	} {
		if got := At(tt.to, mustParse(t, tt.rule).Rules, []Member{tt.from}).Match(Flow{tt.from.Overlay, tt.to.Overlay, TCP, 80}); got.Allow != tt.allowed {
			t.Errorf("%+v: %+v", tt, got)
		}
	}
}

func TestCheckWarnsOfRulesWithoutEffectAndRunsTheTests(t *testing.T) {
	mesh := newMesh()
	mesh.Members[0].Attached = []netip.Prefix{netip.MustParsePrefix("10.1.0.77/32")}
	for text, want := range map[string]string{
		groups: "",
		"allow from org:planet to any\ndeny from site:lima to any tcp 22":                        "p:2: line 1 comes first",
		"allow from site:lima to any tcp 1-80\ndeny from 10.2.0.9 to any tcp 22":                 "p:2: line 1 comes first",
		"allow from site:lima to any tcp 22\ndeny from org:planet to any tcp 22":                 "p:2: the rule does not stop",
		"allow from 10.2.0.0/24 to any\ndeny from site:lima to any":                              "p:2: the rule does not stop",
		"deny from site:lima to 10.3.0.0/24":                                                     "p:1: this organisation is granted no address",
		"deny from any to site:uni-main":                                                         "p:1: this organisation has no site",
		"allow from site:clinic/uni-main to any":                                                 "write site:uni/uni-main",
		"test deny from site:gone to any":                                                        "p:1: the test is not run",
		"allow from 10.3.0.0/24 to any\ndeny from any to any\ntest allow from org:uni to any":    "line 2 denies tcp from fd00::3",
		"deny from 10.3.0.0/24 to any\ntest deny from org:uni to site:zurich":                    "",
		"deny from any to 10.1.0.9 udp 53\ntest allow from site:lima to any udp":                 "line 1 denies udp from 10.2.0.0 to 10.1.0.9 port 53",
		"allow from site:lima to any\ndeny from any to any\ntest deny from any to site:lima":     "",
		"allow from site:zurich to any\ndeny from any to any\ntest deny from any to site:zurich": "line 1 allows tcp from 10.1.0.",
	} {
		warnings, err := mustParse(t, text).Check(t.Context(), mesh)
		if err != nil {
			warnings = append(warnings, err.Error())
		}
		if got := strings.Join(warnings, "\n"); !strings.Contains(got, want) || len(warnings) != min(len(want), 1) {
			t.Errorf("%q: got %q, want %q", text, got, want)
		}
	}
}

func TestSearchAgreesWithMatch(t *testing.T) {
	random, lan := rand.New(rand.NewPCG(1, 2)), netip.MustParsePrefix("10.0.0.0/29")
	prefix := func() netip.Prefix {
		return netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 3: byte(random.IntN(8))}), 29+random.IntN(4)).Masked()
	}
	for range 300 {
		var f Filter
		for range random.IntN(12) {
			low := uint16(1 + random.IntN(3))
			f.Rules = append(f.Rules, Rule{Allow: random.IntN(4) == 0, From: Who{Prefix: prefix()}, To: Who{Prefix: prefix()}, Protocol: TCP, Low: low, High: low + uint16(random.IntN(3))})
		}
		set, verdicts := flowSet{spanOf(prefix()), spanOf(lan), TCP, 2, 3}, make(map[bool]bool)
		for from := set.from.first; !set.from.last.Less(from); from = from.Next() {
			for to := lan.Addr(); !cidr.Last(lan).Less(to); to = to.Next() {
				verdicts[f.Match(Flow{from, to, TCP, 2}).Allow], verdicts[f.Match(Flow{from, to, TCP, 3}).Allow] = true, true
			}
		}
		for _, allow := range []bool{true, false} {
			if flow, found := f.find(set, allow, new(maxSteps)); found != verdicts[allow] || found && f.Match(flow).Allow != allow {
				t.Fatalf("%+v in %v: found %v: %v", f.Rules, set, found, flow)
			}
		}
	}
}

func TestTestsCoverTheInternetAtAnExit(t *testing.T) {
	m := newMesh()
	m.Internet, m.Members[0].NotInternet = []netip.Prefix{netip.MustParsePrefix("203.0.113.0/24")}, m.Members[0].Granted
	for text, want := range map[string]string{
		"allow from any to any\ntest deny from site:lima to 203.0.113.80 tcp 25":                                "line 1 allows tcp from 10.2.0.0 to 203.0.113.80 port 25",
		"allow from any to site:zurich\ndeny from any to any\ntest allow from site:lima to 203.0.113.80 tcp 25": "line 2 denies",
		"allow from any to 203.0.113.0/24\ndeny from any to any\ntest deny from site:lima to site:zurich":       "[] <nil>",
	} {
		if got := fmt.Sprint(mustParse(t, text).Check(t.Context(), m)); !strings.Contains(got, want) {
			t.Errorf("%q: got %s, want %s", text, got, want)
		}
	}
}

func TestAllowsAny(t *testing.T) {
	m, internet := newMesh(), []netip.Prefix{netip.MustParsePrefix("203.0.113.0/24"), netip.MustParsePrefix("2000::/3")}
	exit, lima := m.Members[0], m.Members[1]
	exit.NotInternet = exit.Granted
	for rule, want := range map[string]bool{
		"allow from site:lima to any tcp 443": true, "allow from 10.2.0.9 to 203.0.113.80 udp 123": true,
		"allow from site:lima to site:zurich": false, "allow from org:uni to any": false, "allow from any to any icmp": false,
	} {
		if got := At(exit, mustParse(t, rule+"\ndeny from any to any").Rules, []Member{lima}).AllowsAny(lima.Prefixes, internet); got != want {
			t.Errorf("%s: got %v", rule, got)
		}
	}
}

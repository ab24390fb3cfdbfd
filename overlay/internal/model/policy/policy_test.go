package policy

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"
)

const sample = `# Zürich
Allow from org:kyoto to site:zurich TCP 22, 8000-8080 # people
allow	from 10.3.0.0/24 to 10.1.0.53 udp 53
allow from site:lima to any icmp
deny from any to site:zurich
`

func TestFirstRuleThatFitsDecides(t *testing.T) {
	rules, err := Parse("p", strings.ReplaceAll(sample, "\n", "\r\n"))
	if err != nil {
		t.Fatal(err)
	}
	kyoto, lima, dns := netip.MustParseAddr("10.2.0.1"), netip.MustParseAddr("10.3.0.1"), netip.MustParseAddr("10.1.0.53")
	senders := []Member{
		{Organisation: "kyoto", Site: "k", Prefixes: []netip.Prefix{netip.PrefixFrom(kyoto, 32)}},
		{Organisation: "peru", Site: "lima", Prefixes: []netip.Prefix{netip.PrefixFrom(lima, 32)}},
	}
	for flow, line := range map[Flow]int{
		{kyoto, dns, TCP, 22}: 2, {kyoto, dns, TCP, 8080}: 2, {kyoto, dns, TCP, 8081}: 5, {kyoto, dns, UDP, 22}: 5, {lima, dns, TCP, 22}: 5,
		{lima, dns, UDP, 53}: 3, {lima, dns.Next(), UDP, 53}: 5, {kyoto, dns, UDP, 53}: 5, {lima, dns, ICMP, 0}: 4, {kyoto, dns, ICMP, 0}: 5,
	} {
		if r := At(Member{Site: "zurich"}, rules, senders).Match(flow); r.Line != line || r.Allow != (line < 5) {
			t.Errorf("%v: %+v, want line %d", flow, r, line)
		}
		if f := At(Member{Site: "basel"}, rules, senders); f.Denies() || !f.Match(flow).Allow {
			t.Errorf("%v is kept out of another site", flow)
		}
	}
}

var faults = map[string]string{
	"permit from any to any":           "want allow|deny",
	"deny from kyoto to any":           "org:NAME",
	"deny from org: to any":            "org:NAME",
	"deny from ::ffff:10.0.0.1 to any": "an address",
	"deny from 10.0.0.1/8 to any":      "want 10.0.0.0/8",
	"deny from group:x to any":         "unknown group",
	"deny from site:/x to any":         "site:NAME",
	"group x":                          "want group NAME",
	"group x = ,":                      "is empty",
	"group x = group:x":                "unknown group",
	"test from any to any":             "want allow|deny",
	"deny from any to org:x":           "to any",
	"deny from any to any 22":          "want tcp",
	"deny from any to any icmp 8":      "no ports",
	"deny from any to any tcp 22 80":   "want 1 to",
	"deny from any to any tcp 22,":     "want 1 to",
	"deny from any to any tcp 80-22":   "want 1 to",
	"deny from any to any tcp 65536":   "want 1 to",

	"deny from any to any tcp 1" + strings.Repeat(",1", MaxRules): "at most",
}

func TestFaultsNameLineAndCure(t *testing.T) {
	for text, want := range faults {
		if _, err := Parse("p", "\n"+text); !strings.HasPrefix(fmt.Sprint(err), "p:2: ") || !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%.40s: %v, want %q", text, err, want)
		}
	}
}

// saysWhatItDoes checks that the text that is shown for a rule is that rule.
func saysWhatItDoes(t *testing.T, text string) {
	f, err := ParseFile("p", text)
	if err != nil {
		return
	}
	checkSigned(t, f)
	for _, r := range f.Rules[:min(len(f.Rules), 20)] {
		if strings.Contains(r.Text, "group:") || len(f.Sites) > 0 { // the rule depends on other lines
			continue
		}
		again, err := Parse("p", r.Text)
		if r.Line = 1; !slices.Contains(again, r) {
			t.Fatalf("%+v became %+v, %v", r, again, err)
		}
	}
}

func TestMistypedPoliciesAreRefusedOrMeantSo(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	for range 1000 {
		b := []byte([]string{sample, groups}[random.IntN(2)])
		b[random.IntN(len(b))] = b[random.IntN(len(b))]
		saysWhatItDoes(t, string(b))
	}
}

func FuzzParse(f *testing.F) {
	f.Add(sample)
	f.Add(groups)
	for text := range faults {
		f.Add(text)
	}
	f.Fuzz(saysWhatItDoes)
}

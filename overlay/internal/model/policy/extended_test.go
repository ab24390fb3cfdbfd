package policy

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
)

// newMeshWithExits has an exit with a public LAN at zurich, an exit at uni-main, and a laptop.
func newMeshWithExits() Mesh {
	m := newMesh()
	m.Internet = site.Internet
	m.Members[0] = member("planet", "zurich", "fd00::1", "10.1.0.0/24", "198.51.100.0/24")
	m.Members[0].NotInternet = slices.Concat(site.Private, m.Members[0].Granted)
	m.Members[2].NotInternet = site.Private
	m.Members[2].Internet = cidr.Difference(site.Internet, m.Members[0].Granted)
	laptop := member("planet", "lap", "fd00::4", "10.99.0.1/32")
	laptop.Key = "aa"
	m.Members = append(m.Members, laptop)
	return m
}

func ssh(from, to string) Flow {
	return Flow{netip.MustParseAddr(from), netip.MustParseAddr(to), TCP, 22}
}

func mustSign(t *testing.T, text string, m Mesh) (signed string, parsed *File) {
	t.Helper()
	f := mustParse(t, text)
	f.Bind(m.Owner)
	f.BindPrefixes(m.HolderOf)
	signed, err := f.Signed()
	if err == nil {
		parsed, err = ParseSigned("p", signed)
	}
	if err != nil || parsed.Text != text || !slices.Equal(parsed.Rules, f.Rules) {
		t.Fatalf("%q is signed as %q, and read as %+v, %v", text, signed, parsed, err)
	}
	return signed, parsed
}

func TestExtendedRulesAndTheirWarnings(t *testing.T) {
	const exit = "allow from org:uni to internet\ndeny from any to any\n"
	const outbound = "outbound allow from site:lima to org:uni tcp 22\noutbound deny from any to any\n"
	for text, want := range map[string]string{
		exit + "test allow from org:uni to internet\ntest deny from org:uni to site:zurich":                                          "",
		exit + "test allow from org:uni to 198.51.100.7":                                                                             "line 2 denies",
		exit + "test deny from org:uni to any":                                                                                       "line 1 allows",
		exit + "test deny from org:uni to dns\ntest allow from site:lima to dns":                                                     "",
		"deny from any to internet\ntest allow from any to site:zurich":                                                              "",
		outbound + "test outbound deny from any to internet\ntest outbound deny from site:zurich to any\ntest allow from any to any": "",
		outbound + "test outbound deny from site:lima to any":                                                                        "line 1 allows tcp from 10.2.0.0 to 10.3.0.0 port 22",
		outbound + "test outbound deny from site:lima to site:zurich":                                                                "not run",
		"outbound deny from 10.99.0.1 to any\ntest outbound deny from site:lap to any":                                               "",
		"allow from any to any icmp\ndeny from any to any\ntest deny from org:uni to dns":                                            "",
		"allow from 10.3.0.7 to site:lima tcp\ndeny from any to any\ntest allow from org:uni to dns:lima":                            "",
		"deny from org:uni to dns:lima\ntest deny from org:uni to dns:lima\ntest allow from any to any":                              "",
		"deny from org:uni to dns:lima\ntest deny from org:uni to dns":                                                               "no rule matches a DNS query",
		"deny from any to any\nallow from org:uni to dns\ntest allow from org:uni to dns":                                            "",
		"deny from 10.1.0.2 to any":                                 "does not stop connections to other organisations",
		"deny from 10.1.0.2 to any\noutbound allow from any to any": "",
		"deny from any to any\ntest deny from 10.1.0.2 to any":      "add: test outbound deny from 10.1.0.2 to any",
		"outbound deny from org:uni to any":                         "must be of this organisation",
		"outbound deny from any to site:lima":                       "only connections to other organisations",
		"deny from 10.3.0.0/24 to fd00::1":                          "address families",
		"deny from internet to any":                                 "not a source",
		"deny from 10.3.0.7 to dns":                                 "all its hosts",
		"deny from any to dns udp":                                  "all its hosts",
		"outbound":                                                  "allow|deny",
		"bind site:lima to uni":                                     "want bind PREFIX",
	} {
		var warnings []string
		f, err := ParseFile("p", text)
		if err == nil {
			warnings, err = f.Check(t.Context(), newMeshWithExits())
		}
		if got := fmt.Sprint(warnings, err); !strings.Contains(got, want) || want == "" && got != "[] <nil>" {
			t.Errorf("%q: got %s, want %q", text, got, want)
		}
	}
}

func TestLocalRuleWithoutEffectIsAWarning(t *testing.T) {
	m := newMeshWithExits()
	lima := m.Members[1]
	for text, want := range map[string]string{
		"deny from site:zurich to any":           "does not stop connections to other organisations",
		"deny from org:uni to 10.2.0.7":          "",
		"outbound deny from 10.2.0.7 to org:uni": "",
		"deny from 10.2.0.7 to site:lima":        "do not arrive from the mesh",
		"deny from site:lima to site:lima":       "do not arrive from the mesh",
		"deny from org:uni to site:zurich":       "filters only the connections to this site",
		"outbound deny from 10.1.0.7 to org:uni": "leaves through this gateway",
		"outbound deny from site:zurich to any":  "leaves through this gateway",
	} {
		got := m.LocalWarnings(mustParse(t, text).Rules, []Member{lima})[0]
		if !strings.Contains(got, want) || want == "" && got != "" {
			t.Errorf("%q: got %q, want %q", text, got, want)
		}
	}
}

func TestNextHolderInheritsNoAllowRule(t *testing.T) {
	const text = "allow from 10.99.0.1 to any\nallow from 10.3.0.0/25 to any\ndeny from any to any\n"
	m := newMeshWithExits()
	check := func(f *File, want bool) {
		t.Helper()
		filter := At(m.Members[1], f.Rules, m.Members)
		for _, flow := range []Flow{ssh("10.99.0.1", "10.2.0.1"), ssh("fd00::4", "fd00::2"), ssh("10.3.0.1", "10.2.0.1")} {
			if filter.Match(flow).Allow != want {
				t.Errorf("%v: want allowed %v", flow, want)
			}
		}
	}
	_, f := mustSign(t, text, m)
	check(f, true)
	m.Members[2].Organisation = "next"
	m.Members[3].Key = "bb"
	check(f, false)
	if got := m.Warnings(f.Rules); !strings.HasSuffix(got[0], "bind 10.99.0.1/32 to planet/bb") || !strings.HasSuffix(got[1], "bind 10.3.0.0/25 to next") {
		t.Errorf("warnings: %v", got)
	}
	_, f = mustSign(t, text+"bind 10.99.0.1/32 to planet/bb\nbind 10.3.0.0/25 to *", newMeshWithExits())
	check(f, true)
}

func TestPlainRulesAdmitNoMoreThanTheWholeText(t *testing.T) {
	m := newMeshWithExits()
	for seed := range uint64(100) {
		random := rand.New(rand.NewPCG(seed, 0))
		pick := func(words ...string) string { return words[random.IntN(len(words))] }
		text := "group both = internet, site:zurich\n" + pick("", "deny from org:uni to dns\n")
		for range 4 {
			text += fmt.Sprintf("%s%s from %s to %s %s\n", pick("", "", "outbound "), pick("allow", "deny"),
				pick("any", "org:uni", "site:lima", "10.3.0.0/25"), pick("any", "internet", "group:both", "203.0.113.0/24"), pick("", "tcp 22", "udp"))
		}
		signed, f := mustSign(t, text, m)
		old := mustParse(t, strings.ReplaceAll(signed, "#", "##")) // reads no comment
		if slices.ContainsFunc(old.Rules, Rule.Extended) {
			t.Fatalf("seed %d: an extended rule is outside the comments of %q", seed, signed)
		}
		for _, from := range []string{"10.2.0.1", "10.3.0.1"} {
			for _, to := range []string{"10.1.0.1", "198.51.100.1", "203.0.113.1"} {
				flow := ssh(from, to)
				if At(m.Members[0], old.Rules, m.Members).Match(flow).Allow && !At(m.Members[0], f.Rules, m.Members).Match(flow).Allow {
					t.Errorf("seed %d: only the plain rules admit %v with %q", seed, flow, text)
				}
			}
		}
	}
}

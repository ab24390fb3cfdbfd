package scenario

import (
	"reflect"
	"slices"
	"strings"
	"testing"
)

func TestSeedGivesOneValidScenario(t *testing.T) {
	for seed := range uint64(50) {
		sc := Generate(seed)
		if again := Generate(seed); !reflect.DeepEqual(sc, again) {
			t.Fatalf("seed %d gives\n%sand then\n%s", seed, sc, again)
		}
		if valid := sc.Valid(); valid.String() != sc.String() {
			t.Fatalf("seed %d gives\n%swhose valid form is\n%s", seed, sc, valid)
		}
	}
}

// A new dimension or event with too low a weight fails here, and not after a run of 45 minutes.
func TestTwoHundredSeedsCoverThePairs(t *testing.T) {
	for _, first := range []uint64{1, 4711, 900_000_000} {
		coverage := make(Coverage)
		for i := range uint64(200) {
			coverage.Add(outline(first + i))
		}
		if missing, possible := coverage.Missing(); 100*len(missing) > 5*possible {
			t.Errorf("200 seeds from %d on miss %d of %d pairs, want at most 5 %%: %v", first, len(missing), possible, missing)
		}
	}
}

func TestFiftySeedsHaveEveryEvent(t *testing.T) {
	const runs = 10
	counts := make(map[Value]int)
	for seed := range uint64(50 * runs) {
		for _, e := range outline(seed).Events {
			counts[e.Kind]++
		}
	}
	for _, k := range events {
		if counts[k.value] < 3*runs {
			t.Errorf("50 seeds have the event %s %.1f times on average, want at least 3 times", k.value, float64(counts[k.value])/runs)
		}
	}
}

func TestCoverageCountsPossiblePairsAtOneSite(t *testing.T) {
	coverage := make(Coverage)
	coverage.Add(Scenario{Sites: []Site{{2, []Value{Pair, Phone}}, {3, []Value{Mapped}}}, Events: []Event{{Kind: Crash, Site: 2}}})
	missing, _ := coverage.Missing()
	for pair, want := range map[string]bool{
		"pair+phone": false, "phone+kill": false, // covered
		"pair+map": true, "map+kill": true, // at different sites
		"one-gateway+pair": false, "one-gateway+drain": false, "this-release+upgrade": false, "pair+summary": false, // impossible
	} {
		if got := slices.Contains(missing, pair); got != want {
			t.Errorf("%s is missing: %v, want %v", pair, got, want)
		}
	}
}

func TestShrinkKeepsOnlyTheCause(t *testing.T) {
	const rule = "deny from any to any"
	fails := func(sc Scenario) bool {
		return sc.Site(3).Has(AtStandby) && sc.Site(3).Has(Phone) &&
			slices.ContainsFunc(sc.Events, func(e Event) bool { return e.Kind == ACLChange && slices.Contains(e.Rules, rule) })
	}
	sc := Scenario{
		Sites: []Site{{2, []Value{Pair, Mapped, Ephemeral}}, {3, []Value{Pair, Beside, DualStack, OwnOrg, TLS, Strict, Phone, Router, AtStandby}}},
		Events: []Event{
			{Kind: Crash, Site: 2}, {Kind: ACLChange, Site: 3, Rules: []string{"allow from site:s2-main to any"}},
			{Kind: ACLChange, Site: 3, Rules: []string{"allow from any to any udp", rule}}, {Kind: Draining, Site: 3},
		},
	}.Valid()
	before := sc.String()
	want := strings.Join([]string{
		"site 3: pair is-router whole-lan unmapped ipv4 founder-org this-release direct defaults lan-host phone attached-at-standby",
		"event: acl at site 3", "    " + rule, "",
	}, "\n")
	if got := Shrink(sc, fails).String(); got != want {
		t.Errorf("shrunk to\n%swant\n%s", got, want)
	}
	if sc.String() != before {
		t.Errorf("Shrink changed its argument to\n%s", sc)
	}
}

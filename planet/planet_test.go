package planet

import (
	"bytes"
	"context"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

const sample = `{"version": 1, "duration": "1m",
"sites": [{"name": "lagos"}, {"name": "lima"}],
"links": [
{"from": "lagos", "to": "lima", "delay": "80ms", "loss": "0.7%"},
{"at": "20s", "from": "lima", "to": "lagos", "oneWay": true, "rate": "1.5 Mbit/s"}
]}`

var there = Pair{"lagos", "lima"}

func mustParse(t *testing.T, text string) *Planet {
	t.Helper()
	p, err := Parse("f", []byte(text))
	if err != nil {
		t.Fatalf("%v\n%s", err, text)
	}
	return p
}

func TestFaultsNameLineAndCure(t *testing.T) {
	for _, c := range [][3]string{
		{`"version": 1`, `"version": 2`, `f:1: version "2": want 1`},
		{`"version": 1,`, ``, `f:1: not a planet`},
		{`"version": 1`, `"version": 1, "stretch": 2`, `f:1: site "lagos" has no place`},
		{`"lima"}`, `"lagos"}`, `f:2: site "lagos" twice`},
		{`"lima"}`, `"\u001b[2J"}`, `f:2: site "\x1b[2J": want a name`},
		{`"lima"}`, `"lima", "latitude": 1}`, `f:2: half of a place`},
		{`"80ms"`, `80`, `f:4: delay "80": want 0s to 1m`},
		{`"80ms"`, `null`, `f:4: "delay": want a text`},
		{`"0.7%"`, `"NaN%"`, `f:4: loss "NaN%": want`},
		{`"0.7%"`, `"70%", "burst": 2`, `f:4: bursts of 2 packets lose 66.67% at most`},
		{`"loss"`, `"delay"`, `f:4: "delay" twice`},
		{`"loss"`, `"lose"`, `f:4: "lose" is unknown`},
		{`"to": "lima"`, `"to": "rome"`, `f:4: no site "rome"`},
		{`Mbit/s`, `mbps`, `f:5: rate "1.5 mbps": want`},
		{`"20s"`, `"2m"`, `f:5: at 2m0s is never reached`},
		{`/s"}`, `/s"},`, `f:6: not valid JSON`},
		{`]}`, `]`, `f:6: the text ends too early`},
		{`]}`, `]}{}`, `f:6: something follows`},
	} {
		if _, err := Parse("f", []byte(strings.Replace(sample, c[0], c[1], 1))); err == nil || !strings.HasPrefix(err.Error(), c[2]) {
			t.Errorf("%s: %v, want %s", c[1], err, c[2])
		}
	}
}

func TestFileFromAWikiSavedOnWindows(t *testing.T) {
	name := filepath.Join(t.TempDir(), "f")
	if err := os.WriteFile(name, []byte("\ufeff"+strings.NewReplacer("\n", "\r\n", `"`, "”", " ", "\u00a0").Replace(sample)), 0o600); err != nil {
		t.Fatal(err)
	}
	if p, err := Load(name); !reflect.DeepEqual(p, mustParse(t, sample)) {
		t.Errorf("got %+v, %v", p, err)
	}
}

// comesBack checks that what is read can be written and read again.
func comesBack(t *testing.T, text []byte) {
	p, err := Parse("f", text)
	if err != nil {
		return
	}
	if again := mustParse(t, string(p.Text())).Text(); !bytes.Equal(again, p.Text()) {
		t.Errorf("%s became %s", p.Text(), again)
	}
	for _, c := range p.Changes {
		var l Link
		if err := l.UnmarshalText([]byte(c.Link.String())); err != nil || l.String() != c.Link.String() {
			t.Errorf("%v became %v, %v", c.Link, l, err)
		}
	}
}

func TestDamagedFilesAreRefusedOrComeBack(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 1))
	for range 2000 {
		text := []byte(sample)
		text[random.IntN(len(text))] = sample[random.IntN(len(sample))]
		comesBack(t, text)
	}
}

func FuzzParse(f *testing.F) {
	f.Add([]byte(sample))
	for _, name := range []string{"three-cities", "satellite", "mobile"} {
		f.Add(example(f, name).Text())
	}
	f.Fuzz(comesBack)
}

func example(t testing.TB, name string) *Planet {
	t.Helper()
	p, err := Load("../examples/planets/" + name + ".json")
	if err != nil {
		t.Fatal(err)
	}
	return p
}

func TestPlacesGiveDelays(t *testing.T) {
	if a, b := len(example(t, "universities").Sites), len(example(t, "717-sites").Sites); a != 32 || b != 717 {
		t.Errorf("%d and %d sites", a, b)
	}
	// From a pole to the equator it is 10,008 km, and light in glass needs 4.897 µs for each.
	p := Planet{Stretch: 2, Sites: []Site{{Name: "lagos", Place: &Place{90, 0}}, {Name: "lima", Place: &Place{0, 77}}}}
	if got := p.At(0)[there].Delay; got != 98020*time.Microsecond {
		t.Errorf("got %v", got)
	}
}

func TestPlayFollowsTheFileToItsEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var got []string
		began := time.Now()
		err := mustParse(t, sample).Play(t.Context(), 30*time.Second, func(at time.Duration, links Table) error {
			got = append(got, at.String()+" "+links[there].Delay.String()+" "+links[there.reversed()].String())
			return nil
		})
		if want := []string{"0s 80ms delay 80ms loss 0.7%", "20s 80ms rate 1.5mbit", "50s 80ms rate 1.5mbit"}; err != nil || time.Since(began) != time.Minute || !slices.Equal(got, want) {
			t.Errorf("got %q, %v after %v", got, err, time.Since(began))
		}
	})
}

func TestAnonymisedPlanetHasTheSameLinksAndNoNames(t *testing.T) {
	links := func(p *Planet) (all []string) {
		for _, at := range []time.Duration{0, time.Minute} {
			for _, l := range p.At(at) {
				all = append(all, at.String()+l.String())
			}
		}
		slices.Sort(all)
		return all
	}
	for _, p := range []*Planet{mustParse(t, sample), example(t, "three-cities")} {
		text := string(p.Anonymised().Text())
		told := func(word string) bool { return strings.Contains(text, word) }
		if slices.ContainsFunc(append(p.Names(), "latitude", "note"), told) || !slices.Equal(links(p), links(mustParse(t, text))) {
			t.Errorf("got %s", text)
		}
	}
	if _, err := mustParse(t, sample).Renamed(map[string]string{"lagos": "lima"}); err == nil {
		t.Error("two sites got one name")
	}
}

func TestDayIsRecordedInAFewLines(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const down, up, rerouted = time.Hour + 7*time.Second, time.Hour + 33*time.Second, 12 * time.Hour
		began := time.Now()
		p, err := Record(t.Context(), func(_ context.Context, s Survey) (f Findings, _ error) {
			random := rand.New(rand.NewPCG(uint64(time.Since(began)), 1))
			for gateway := range 3 { // the last one is a dead standby
				series := Series{From: there.From, To: there.To, RTTs: make([]time.Duration, s.Probes)}
				for i := range series.RTTs {
					if at := time.Since(began) + time.Duration(i)*s.Gap; gateway < 2 && (at < down || at >= up) && random.Float64() < 0.99*0.99 {
						series.RTTs[i] = (200+at/rerouted*60)*time.Millisecond + time.Duration((random.NormFloat64()+random.NormFloat64())*3e6)
					}
				}
				f.Series = append(f.Series, series)
			}
			time.Sleep(Window + time.Second) // virtual
			return f, nil
		}, Recording{For: 24 * time.Hour, Gap: time.Second})
		if err != nil {
			t.Fatal(err)
		}
		p = mustParse(t, string(p.Text()))
		good := len(p.Changes) < 10 && p.At(down)[there] == outage && p.At(up - 1)[there] == outage
		for at, delay := range map[time.Duration]float64{down - 1: 100e6, up: 100e6, rerouted: 130e6} {
			l := p.At(at)[there]
			good = good && math.Abs(float64(l.Delay)-delay) < 0.1e6 && math.Abs(float64(l.Jitter)-3e6) < 0.2e6 && math.Abs(l.Loss-0.01) < 0.002
		}
		if !good {
			t.Errorf("recorded:\n%s", p.Text())
		}
	})
}

func TestLinkThatIsReplacedAtItsOwnTimeGetsAWarning(t *testing.T) {
	const there, back = `{"from": "a", "to": "b", "delay": "10ms"`, `{"from": "b", "to": "a", "delay": "40ms"`
	const oneWay = `, "oneWay": true`
	for _, tt := range []struct {
		first, second string
		warns         bool
	}{
		{there, back, true},
		{there + oneWay, back, true},
		{there, back + oneWay, false},
		{there + oneWay, back + oneWay, false},
		{there, back + `, "at": "1s"`, false},
		{there, there, false},
	} {
		text := `{"version": 1, "sites": [{"name": "a"}, {"name": "b"}], "links": [` + "\n" + tt.first + "},\n" + tt.second + "}]}"
		_, warnings, err := ParseWithWarnings("f", []byte(text))
		if err != nil || (warnings != nil) != tt.warns || tt.warns && !strings.HasPrefix(warnings[0], "f:2: the link from a to b has no effect: line 3") {
			t.Errorf("%s: got %q, %v", text, warnings, err)
		}
	}
}

func TestHostRatesAndLinksWithinASiteAreKeptExceptForGateways(t *testing.T) {
	p, warnings, err := ParseWithWarnings("f", []byte(`{"version": 1, "sites": [{"name": "a"}, {"name": "b", "upload": "2 Mbit/s", "download": "1gbit"}, {"name": "c"}],
		"links": [{"from": "a", "to": "a", "delay": "15ms"}, {"from": "a", "to": "b", "delay": "1ms"}]}`))
	if err != nil || warnings != nil {
		t.Fatal(err, warnings)
	}
	if again, err := Parse("f", p.Text()); err != nil || !reflect.DeepEqual(again, p) || p.Sites[1] != (Site{Name: "b", Upload: 2e6, Download: 1e9}) {
		t.Errorf("%s: %v", p.Text(), err)
	}
	if text := string(p.Anonymised().Text()); !strings.Contains(text, "2mbit") || strings.Count(text, "15ms") != 1 {
		t.Errorf("anonymised: %s", text)
	}
	between, reduced := p.BetweenSites()
	if len(p.At(0)) != 7 || len(between.At(0)) != 6 || between.Sites[1] != (Site{Name: "b"}) || !slices.Equal(reduced, []string{"a", "b"}) {
		t.Errorf("%s became %s without %q", p.Text(), between.Text(), reduced)
	}
}

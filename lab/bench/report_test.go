//go:build linux

package main

import (
	"encoding/xml"
	"errors"
	"flag"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/planetmesh/planetmesh/internal/cli"
)

// at is a sample whose flows all have the same rate.
func at(rate float64) sample {
	return sample{rate: [len(flows)]float64{rate, rate, rate, rate}, rttMed: 500 * time.Microsecond, rttP99: time.Millisecond, cpuPerGB: 2}
}

func TestRatioComparesRoundByRound(t *testing.T) {
	g := gateways.groups[0]
	r := report{results: map[string][]sample{
		meshd:     {at(10), at(1), at(30)},
		wireguard: {at(10), at(2), at(10)},
	}}
	if got, want := r.ratio(g, meshd, sample.total), (spread{0.5, 1, 3}); got != want {
		t.Errorf("got %v, want %v", got, want)
	}
	none := report{results: map[string][]sample{meshd: {at(1)}, wireguard: {at(0)}}}
	if got := none.ratio(g, meshd, sample.total); got != (spread{}) {
		t.Errorf("ratio to nothing: got %v", got)
	}
}

func TestReportHasTablesAndRatios(t *testing.T) {
	o, err := parse(nil)
	if err != nil {
		t.Fatal(err)
	}
	r := report{
		options: o,
		results: map[string][]sample{
			none:      {{rate: at(20e9).rate, rttMed: 50 * time.Microsecond, rttP99: time.Millisecond}},
			wireguard: {at(2e9)},
			meshd:     {at(1.95e9)},
			openvpn:   {at(0.5e9)},
		},
		bind: map[string][]bindSample{"library": {{64000, 3000, 640, 64}}, "ours": {{32000, 6000, 0, 0}}},
	}
	text := o.heading(o.sections[0], "one machine", time.Date(2026, 3, 1, 0, 0, 0, 0, time.UTC)) + r.markdown()
	for _, want := range []string{
		"Machine: one machine. Command: `make bench SECTIONS=lan`, 2026-03-01; 5 rounds.",
		"| none | 20.00 | 20.00 | 20.00 | 20.00 | 50 | 1000 | – |",
		"| meshd | 1.95 | 1.95 | 1.95 | 1.95 | 500 | 1000 | 2.00 |",
		"| meshd | 0.975 (0.97–0.97) |",
		"Ratios to wireguard-go round by round",
		"meshd / openvpn: throughput 3.900 (3.90–3.90)",
		"| library | 1.00 | 3000 | 1.00 | 10 |",
		"| ours | 0.50 | 6000 | 0.00 | 0 |",
	} {
		if !strings.Contains(text, want) {
			t.Errorf("missing %q in\n%s", want, text)
		}
	}
	checkColumns(t, text)
}

func TestReportHasSmallPackets(t *testing.T) {
	o, err := parse(nil)
	if err != nil {
		t.Fatal(err)
	}
	library, ours := at(1e9), at(2e9)
	library.packets, library.cpuPerPacket, library.loadMed, library.loadP99 = 1e4, 40e3, 2e6, 8e6
	ours.packets, ours.cpuPerPacket, ours.loadMed, ours.loadP99 = 3e4, 10e3, 1e6, 4e6
	text := report{options: o, results: map[string][]sample{wireguard: {library}, meshd: {ours}}}.markdown()
	for _, want := range []string{
		"| wireguard-go | 10 | 40 | 2000 | 8000 |", "| meshd | 30 (3.00) | 10 (0.25) | 1000 (0.50) | 4000 (0.50) |",
	} {
		if !strings.Contains(text, want) {
			t.Errorf("missing %q in\n%s", want, text)
		}
	}
	checkColumns(t, text)
}

// checkColumns demands that all rows of a table have as many cells.
func checkColumns(t *testing.T, text string) {
	t.Helper()
	columns := 0
	for line := range strings.Lines(text) {
		n := strings.Count(line, "|")
		if n > 0 && columns > 0 && n != columns {
			t.Errorf("row with %d bars in a table of %d: %s", n, columns, line)
		}
		columns = n
	}
}

func TestReportOfSomeVariants(t *testing.T) {
	o, err := parse([]string{"-programs", "dir", "-variants", "openvpn,none", "-out=x.md", "-bind=false"})
	if err != nil {
		t.Fatal(err)
	}
	text := report{options: o, results: map[string][]sample{none: {at(2)}, openvpn: {at(1)}}}.markdown()
	if got := o.command(o.sections[0]); got != "go run ./lab/bench -sections lan -variants openvpn,none -bind=false" {
		t.Errorf("command: got %q", got)
	}
	for _, not := range []string{"Ratios", "meshd /", "Bind", "| meshd", "| wireguard-go"} {
		if strings.Contains(text, not) {
			t.Errorf("%q was not measured, but is in\n%s", not, text)
		}
	}
}

func TestOnlyCompleteRunsWriteUnasked(t *testing.T) {
	for _, c := range []struct {
		args []string
		want string
	}{
		{nil, defaultOut},
		{[]string{"-rounds", "9"}, defaultOut},
		{[]string{"-quick"}, ""},
		{[]string{"-sections", "long"}, defaultOut},
		{[]string{"-rtt", "20ms"}, ""},
		{[]string{"-sections", "cpu"}, defaultOut},
		{[]string{"-forms", "sparse"}, ""},
		{[]string{"-earlier", "meshd"}, ""},
		{[]string{"-bind=false"}, ""},
		{[]string{"-variants", "none,meshd"}, ""},
		{[]string{"-quick", "-out", "x.md"}, "x.md"},
		{[]string{"-out", ""}, ""},
		{[]string{"-suite", "endpoint"}, defaultOut},
		{[]string{"-suite", "endpoint", "-variants", staticPair}, ""},
	} {
		o, err := parse(c.args)
		if err != nil {
			t.Errorf("%v: %v", c.args, err)
		}
		if o.out != c.want {
			t.Errorf("%v: writes %q, want %q", c.args, o.out, c.want)
		}
	}
}

func TestQuickLeavesWhatIsGiven(t *testing.T) {
	o, err := parse([]string{"-quick", "-rounds", "2", "-variants", "meshd,none,none"})
	if err != nil {
		t.Fatal(err)
	}
	if o.rounds != 2 || o.duration != 300*time.Millisecond {
		t.Errorf("got %d rounds of %v", o.rounds, o.duration)
	}
	if diff := cmp.Diff([]string{none, meshd}, o.variants); diff != "" {
		t.Errorf("variants (-want +got):\n%s", diff)
	}
}

func TestBadCommandLines(t *testing.T) {
	for _, args := range [][]string{{"-rounds", "0"}, {"-duration", "-1s"}, {"-variants", "meshd,ipsec"}, {"-variants", ""}, {"more"}, {"-sections", "x"}, {"-rtt", "0s"},
		{"-forms", "x"}, {"-sections", "lan", "-forms", gsoForm}, {"-sections", "cpu", "-variants", none}, {"-forms", latencyForm, "-variants", meshd},
		{"-sections", "lan", "-variants", meshdAuto}, {"-suite", "endpoint", "-sections", "long"}, {"-suite", "x"}, {"-suite", "endpoint", "-variants", "meshd"}} {
		if _, err := parse(args); cli.ExitCode(err) != cli.ExitUsage {
			t.Errorf("%q: got %v", args, err)
		}
	}
	if _, err := parse([]string{"-h"}); !errors.Is(err, flag.ErrHelp) {
		t.Errorf("-h: got %v", err)
	}
}

func TestMissingProgramsAreNamed(t *testing.T) {
	t.Setenv("PATH", t.TempDir())
	err := installed(options{sections: sections, variants: []string{openvpn}})
	if err == nil || !strings.Contains(err.Error(), "openvpn") || strings.Contains(err.Error(), "wg") {
		t.Fatalf("got %v", err)
	}
	if hint, ok := errors.AsType[*cli.Error](err); !ok || hint.Hint != "make deps" {
		t.Errorf("hint: got %+v", hint)
	}
}

func TestTopologyIsValid(t *testing.T) {
	if err := bloatedLine.topology().Validate(); err != nil {
		t.Error(err)
	}
	topology := topology()
	if err := topology.Validate(); err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff([]string{near, far}, topology.Leaves()); diff != "" {
		t.Errorf("hosts (-want +got):\n%s", diff)
	}
	for _, s := range sides() {
		if got := topology.Host(s.host).Addr(false).String(); got != s.underlay {
			t.Errorf("%s has %s, want %s", s.host, got, s.underlay)
		}
	}
}

func TestEveryVariantIsInOrder(t *testing.T) {
	for _, s := range suites {
		for _, name := range s.order() {
			if _, ok := s.variants[name]; !ok {
				t.Errorf("%s: %s has no variant", s.name, name)
			}
		}
		if len(s.order()) != len(s.variants) {
			t.Errorf("%s: %d names for %d variants", s.name, len(s.order()), len(s.variants))
		}
		for _, g := range s.groups {
			if !slices.Contains(g.order, g.baseline) {
				t.Errorf("%s: the baseline %s is not in its group", s.name, g.baseline)
			}
		}
	}
}

func TestParseFragments(t *testing.T) {
	got, err := parseFragments("Ip: Forwarding DefaultTTL FragFails FragCreates\nIp: 1 64 2 7\nIcmp: InMsgs FragCreates\nIcmp: 9 9\n")
	if err != nil || got != 7 {
		t.Errorf("got %d, %v", got, err)
	}
	for _, text := range []string{"", "Ip: A FragCreates\n", "Ip: A FragCreates\nIp: 1\n", "Ip: A B\nIp: 1 2\n", "Ip: FragCreates\nIp: x\n"} {
		if got, err := parseFragments(text); err == nil {
			t.Errorf("%q: got %d without error", text, got)
		}
	}
}

func TestParseBind(t *testing.T) {
	got := parseBind("goos: linux\nBenchmarkBind/library-2 \t 100\t 25261 ns/op\t3243.25 MB/s\t 5468 B/op\t 68 allocs/op\n" +
		"BenchmarkBind/ours \t 100\t 25000 ns/op\t3300 MB/s\t 1 B/op\t 64 allocs/op\nBenchmarkBind/broken-2 \t 1\t x ns/op\nPASS\n")
	want := map[string]bindSample{"library": {25261, 3243.25, 5468, 68}, "ours": {25000, 3300, 1, 64}}
	if diff := cmp.Diff(want, got, cmp.AllowUnexported(bindSample{})); diff != "" {
		t.Errorf("results (-want +got):\n%s", diff)
	}
}

func TestPlotHasABarForEachTunnel(t *testing.T) {
	r := report{options: options{suite: gateways, variants: []string{none, wireguard, meshd}}, results: map[string][]sample{
		none:      {{packets: 9e5}},
		wireguard: {{packets: 1e4, cpuPerGB: 7}, {packets: 3e4, cpuPerGB: 8}},
		meshd:     {{packets: 5e4, cpuPerGB: 3}, {packets: 5e4, cpuPerGB: 4}},
	}}
	for i := range r.results[wireguard] {
		for _, name := range []string{wireguard, meshd} {
			s := &r.results[name][i]
			s.rate, s.loadP99 = [len(flows)]float64{1e9, 1e9, 1e9, 1e9}, time.Millisecond
		}
	}
	dir := t.TempDir()
	if err := r.keep(filepath.Join(dir, "performance.md"), filepath.Join(dir, rawFile)); err != nil {
		t.Fatal(err)
	}
	plot, err := os.ReadFile(filepath.Join(dir, "bench.svg"))
	if err != nil {
		t.Fatal(err)
	}
	var doc struct {
		Rects []struct{} `xml:"rect"`
		Texts []string   `xml:"text"`
	}
	if err := xml.Unmarshal(plot, &doc); err != nil {
		t.Fatal(err)
	}
	if len(doc.Rects) != 1+2*len(bars) || !slices.Contains(doc.Texts, "20") || slices.Contains(doc.Texts, none) {
		t.Errorf("%d rectangles, texts %q", len(doc.Rects), doc.Texts)
	}
	figures, err := os.ReadFile(filepath.Join(dir, rawFile))
	if err != nil || strings.Count(string(figures), "\n") != 5 || !strings.Contains(string(figures), `"variant":"meshd","round":2,`) {
		t.Errorf("raw data: %v\n%s", err, figures)
	}
}

package dataset

import (
	"bytes"
	"compress/gzip"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"
	"unicode/utf16"

	"github.com/planetmesh/planetmesh/planet"
)

var inMS = Options{Unit: time.Millisecond}

// convert imports texts as the files f1, f2 and so on. The planet went through its own file format.
func convert(t testing.TB, o Options, texts ...string) (*planet.Planet, string, error) {
	t.Helper()
	d := New(o)
	for i, text := range texts {
		if err := d.Read(fmt.Sprint("f", i+1), strings.NewReader(text)); err != nil {
			return nil, "", err
		}
	}
	p, err := d.Planet()
	if err != nil {
		return nil, "", err
	}
	p, warnings, err := planet.ParseWithWarnings("output", p.Text())
	if err != nil || warnings != nil {
		t.Fatalf("%q gave a planet that does not load: %v %q", texts, err, warnings)
	}
	return p, strings.Join(d.Notes(), "\n"), nil
}

func mustConvert(t testing.TB, o Options, texts ...string) (*planet.Planet, string) {
	t.Helper()
	p, notes, err := convert(t, o, texts...)
	if err != nil {
		t.Fatal(err)
	}
	return p, notes
}

// linksOf has the names of the sites, and each link with its one-way delay.
func linksOf(p *planet.Planet) string {
	text := strings.Join(p.Names(), " ") + ":"
	for _, c := range p.Changes {
		arrow := map[bool]string{true: ">", false: "="}[c.OneWay]
		text += fmt.Sprint(" ", c.From, arrow, c.To, " ", strings.TrimPrefix(c.Link.String(), "delay "))
	}
	return text
}

// three is what all samples hold: round trips of 12.5, 30 and 1200 ms.
func three(a, b, c string) string {
	return fmt.Sprintf("%s %s %s: %[1]s=%[2]s 6.25ms %[1]s=%[3]s 15ms %[2]s=%[3]s 600ms", a, b, c)
}

func gzipped(text string) string {
	var b bytes.Buffer
	w := gzip.NewWriter(&b)
	_, _ = w.Write([]byte(text))
	_ = w.Close()
	return b.String()
}

func inUTF16(text string) (out string) {
	for _, u := range utf16.Encode([]rune("\ufeff" + text)) {
		out += string([]byte{byte(u), byte(u >> 8)})
	}
	return out
}

const (
	namedCSV = ",a,b,c\na,0,12.5,30\nb,12.5,0,1200\nc,30,1200,0\n"
	listCSV  = "from,to,rtt\na,b,12.5\na,c,30\nb,c,1200\n"
	graphGML = `graph [
  node [ id 7 label "a" graphics [ x 1 ] host_bandwidth_up "1 Gbit" ]
  # the next one has no attributes on its line
  node [
    id 8
    label "node at b"
  ]
  node [ id 9 label "c" ]
  edge [ source 7 target 7 latency "1 ms" ]
  edge [ source 7 target 8 latency "6250 us" packet_loss 0.0 label "a ] \" b" ]
  edge [ source 9 target 7 latency "15ms" ]
  edge [ source 8 target 9 latency "600000000 ns" ]
]
`
	atlasJSON = `{"type":"ping","from":"192.0.2.1","src_addr":"10.0.0.1","dst_addr":"192.0.2.2","avg":12.5,"result":[{"rtt":12.5}]}
{"type":"ping","from":"192.0.2.1","dst_addr":"192.0.2.3","avg":30}
{"type":"ping","from":"192.0.2.2","dst_addr":"192.0.2.1","avg":-1}
{"type":"ping","from":"192.0.2.2","avg":-1}
{"type":"ping","from":"192.0.2.3","dst_addr":"192.0.2.2","avg":1200}`
	wonderCSV = `"source","destination","timestamp","min","avg","max","mdev"
"4","5","2020-07-19 00:00:01","1.000","12.500","99.000","0.100"
"4","5","2020-07-19 01:00:01","1.000","11.000","99.000","0.100"
"4","5","2020-07-19 02:00:01","1.000","90.000","99.000","0.100"
"4","6","2020-07-19 00:00:01","1.000","30.000","99.000","0.100"
"5","6","2020-07-19 00:00:01","1.000","1200.000","1300.000","0.100"
`
	azureMarkdown = `---
title: latency
---
Probes run in 1-minute intervals. The latency is measured in milliseconds (ms).

| Source | A | B |
|---|---|---|
| A |  | 12.5 |
| B | 12.5 |  |
| C | 30 | 1200 |
| Jio |  |  |

#### [Europe](#tab/Europe)

| Source | C |
| :-- | --: |
| **A** | 30 |
| B | 1,200.0 |
| C |  |

` + "```\nSource,A,B,C\nA,0,1,2\n```\n"
)

var abc, numbered = three("a", "b", "c"), three("site1", "site2", "site3")

var samples = []struct {
	name string
	o    Options
	text string
	want string
}{
	{"tabs", inMS, "0\t12.5\t30\n12.5\t0\t1200\n30\t1200\t0\n", numbered},
	{"spaces, seconds", Options{Unit: time.Second}, "  0  1.25e-2 .03\n.0125 0 1.2\n0.03 1.2 0", numbered},
	{"spaces, decimal commas", inMS, "0 12,5 30\n12,5 0 1200\n30 1200 0", numbered},
	{"empty diagonal", inMS, ",12.5,30\n12.5,,1200\n30,1200,\n", numbered},
	{"lower triangle", inMS, "0\n12.5 0\n30 1200 0\n", numbered},
	{"upper triangle", inMS, "0,12.5,30\n,0,1200\n,,0\n", numbered},
	{"title", Options{}, "Round-trip times in ms, 2020\n\n0,12.5,30\n12.5,0,1200\n30,1200,0\n", numbered},
	{"names on both sides", inMS, namedCSV, abc},
	{"names of columns", inMS, "a,b,c\n0,12.5,30\n12.5,0,1200\n30,1200,0\n", abc},
	{"names of rows", inMS, "a,0,12.5,30\nb,12.5,0,1200\nc,30,1200,0\n", abc},
	{"rows in another order", inMS, "from/to,a,b,c\nC,30,1200,-\na,-,12.5,30\nb,12.5,N/A,1200\n", abc},
	{"no corner", inMS, "a b c\na 0 12.5 30\nb 12.5 0 1200\nc 30 1200 0\n", abc},
	{"numbers as names", inMS, ",0,1,2\n0,0,12.5,30\n1,12.5,0,1200\n2,30,1200,0\n", three("0", "1", "2")},
	{"spreadsheet", Options{}, "\ufeffsep=;\r\nLatenzen;;;;\r\nJahr;2020;;;\r\n;;;;\r\n;RTT (ms);a;b;c\r\n;a;0;12,5;30\r\n;b;12,5;0;1.200\r\n;c;30;1\u00a0200;0\r\nQuelle: wir;;;;\r\n", abc},
	{"quoted commas", inMS, `"","a, x","b","c"` + "\n" + `"a, x",0,"12,5",30` + "\nb,,0,1200\nc,,,0", three("a-x", "b", "c")},
	{"units in cells", Options{}, ",a,b,c\na,0,12.5 ms,30000us\nb,,0,1.2s\nc,,,0\n", abc},
	{"UTF-16", inMS, inUTF16(namedCSV), abc},
	{"old line ends", inMS, strings.ReplaceAll(namedCSV, "\n", "\r"), abc},
	{"gzip", inMS, gzipped(namedCSV), abc},
	{"Markdown page", Options{}, azureMarkdown, abc},
	{"list", inMS, listCSV, abc},
	{"list that begins with a gap", Options{}, "from,to,rtt_ms\na,b,n/a\na,c,30\nb,a,12.5\nb,c,1200\n", abc},
	{"decomposed accents", inMS, strings.ReplaceAll(namedCSV, "b", "zu\u0308rich"), three("a", "zürich", "c")},
	{"two spellings of an accent", inMS, strings.ReplaceAll(strings.Replace(namedCSV, "b", "zürich", 1), "b", "zu\u0308rich"), three("a", "zürich", "c")},
	{"list without header", inMS, "a b 12.5\na c 30\nb c 1200\n", abc},
	{"list of numbers", inMS, "1,2,12.5\n1,3,30\n2,3,1200\n3,2,1200\n", three("1", "2", "3")},
	{"list in German", inMS, "von;nach;Zeit\na;b;12,5\na;c;30\nb;c;1200\n", abc},
	{"list with title and footer", Options{}, "Latency from site to site\n# comment\nrtt_ms,src,dst\n12.5,a,b\n30,a,c\nrtt_ms,src,dst\n1200,b,c\n3 pairs\n", abc},
	{"list in Markdown", Options{}, "From | To | RTT [ms]\n--- | --- | ---\na | b | 12.5\na | c | 30\nb | c | 1200\n", abc},
	{"one-way header", Options{}, "from,to,oneWayMs\na,b,6.25\na,c,15\nb,c,600\n", abc},
	{"one-way flag", Options{Unit: time.Millisecond, OneWay: true}, "a,b,6.25\na,c,15\nb,c,600\n", abc},
	{"more columns", inMS, "sending_region,receiving_region,bitrate_bps,avgrtt\na,b,300,12.500\na,c,300,30.000\nb,c,300,1200\n", abc},
	{"chosen column", Options{Column: "P99 ms"}, "x,y,p50_ms,p99_ms\na,b,1,12.5\na,c,1,30\nb,c,1,1200\n", abc},
	{"chosen decimal mark", Options{Unit: time.Microsecond, Decimal: '.'}, "a;b;12,500\na;c;30,000\nb;c;1200000\n", abc},
	{"WonderNetwork", Options{}, wonderCSV, three("4", "5", "6")},
	{"countries", Options{}, "cty1,cty2,rtt_cnt,rtt_avg,rtt_std,rtt_min,rtt_max\nNA,NA,9,5,1,1,9\nNA,TO,9,12.5,,1,9\nNA,US,9,30,1,1,9\nTO,US,9,1200,1,1,9\n", three("na", "to", "us")},
	{"Atlas lines", Options{}, atlasJSON, three("192.0.2.1", "192.0.2.2", "192.0.2.3")},
	{"Atlas array", Options{}, "[" + strings.ReplaceAll(atlasJSON, "\n", ",") + "]\n", three("192.0.2.1", "192.0.2.2", "192.0.2.3")},
	{"GML", Options{}, graphGML, strings.Replace(abc, ":", ": a=a 1ms", 1)},
	{"names that collide", inMS, "x/y,x:y,12.5\nx/y,x-y-2,30\nx:y,x-y-2,1200\n", three("x-y", "x-y-3", "x-y-2")},
}

func TestEveryFormatGivesTheSamePlanet(t *testing.T) {
	for _, tt := range samples {
		if p, notes, err := convert(t, tt.o, tt.text); err != nil {
			t.Errorf("%s: %v", tt.name, err)
		} else if got := linksOf(p); got != tt.want {
			t.Errorf("%s: got %s, want %s\n%s", tt.name, got, tt.want, notes)
		}
	}
}

func TestAmbiguousOrDamagedInputIsRefusedWithItsLine(t *testing.T) {
	with := func(text, old, changed string) string { return strings.Replace(text, old, changed, 1) }
	for _, tt := range []struct {
		o          Options
		text, want string
	}{
		{Options{}, namedCSV, `f1:2: "12.5" has no unit: add --unit`},
		{Options{}, "Latency in US regions, every 10 seconds\n" + namedCSV, `f1:3: "12.5" has no unit`},
		{Options{}, "Latency in ms\nDelay in seconds\n" + namedCSV, `f1:4: "12.5" has no unit`},
		{Options{}, with(graphGML, `"15ms"`, "15.0"), `f1:11: "15.0" has no unit`},
		{inMS, "a;b;1,234\na;c;20\n", `f1:1: "1,234" may have decimals or thousands: add --decimal`},
		{inMS, "a;b;20\na;c;1.234\n", `f1:2: "1.234" may have decimals or thousands`},
		{inMS, "0,1,10\n0,2,20\n1,2,30\n", `f1:1: three columns of numbers may be a list or a matrix`},
		{inMS, "from,to,p50_rtt,mean_rtt\na,b,1,2\n", `f1:1: cannot tell which column holds the latency: want --column`},
		{inMS, "from,to,bandwidth\na,b,1\n", `f1:1: cannot tell which column`},
		{Options{Column: "x"}, namedCSV, `f1:1: no column "x"`},
		{inMS, with(listCSV, "12.5", "12,5"), `f1:2: 4 columns: want 3`},
		{inMS, with(listCSV, "12.5", "about 12"), `f1:2: column 3 has "about 12"`},
		{inMS, with(listCSV, "30", "slow"), `f1:3: column 3 has "slow"`},
		{inMS, with(listCSV, "30", "-30"), `f1:3: "-30" is negative`},
		{inMS, with(listCSV, "a,c", ",c"), `f1:3: location "": want a name`},
		{inMS, with(listCSV, "a,c", "\xfc,c"), `f1:3: is not UTF-8`},
		{inMS, with(namedCSV, "12.5", "12,5"), `f1:2: more values than the 3 names in line 1`},
		{inMS, with(namedCSV, "12.5", "1x"), `f1:2: column 3 has "1x"`},
		{inMS, with(namedCSV, "a,0,", "a,"), `f1:2: 2 values: want 3`},
		{inMS, with(namedCSV, "c,30", "a,30"), `f1:4: location "a" has a row in line 2`},
		{inMS, with(namedCSV, "b,c", "b,b"), `f1:1: name 3 of the header: location "b" has two columns`},
		{inMS, "0,1,2,3\n1,0,2,3\n1,2,0,3\n", `f1:3: 3 rows and 4 columns`},
		{inMS, "name,lat,lon\nx,47.1,8.2\ny,35.3,135.4\n", `f1: no location has both a row and a column`},
		{inMS, strings.Repeat("1,", maxColumns+1), `f1:1: more than 8192 columns`},
		{inMS, strings.Repeat("1", maxLine+1), `f1:1: the line is longer`},
		{inMS, "", `f1: no measurement between two locations`},
		{inMS, "\xfd7zXZ\x00", `f1: is compressed with xz`},
		{inMS, gzipped(namedCSV)[:30], `f1: ends too early`},
		{inMS, graphGML[:len(graphGML)-2], `f1:12: the text ends too early`},
		{inMS, with(graphGML, "target 9", "target 6"), `f1:12: no node has the id "6"`},
		{inMS, with(graphGML, "id 9", "id 8"), `f1:8: node with the id "8"`},
		{inMS, with(graphGML, "0.0", "2"), `f1:10: packet_loss "2"`},
		{inMS, atlasJSON[:len(atlasJSON)-2], `f1: result 5: ends too early`},
		{inMS, "[" + strings.ReplaceAll(atlasJSON, "\n", ","), `f1: result 6: `},
		{inMS, `{"version": 1}`, `f1: result 1: is no ping result`},
		{Options{Unit: time.Second}, listCSV, `the pair c and b has a one-way delay of 600 s`},
		{inMS, "a,b,1\nc,d,1\n", `the pair a and c has no measurement, and no path`},
		{Options{Unit: time.Millisecond, Gaps: GapsRefuse}, "a,b,1\nb,c,1\n", `the pair a and c has no measurement: want`},
		{Options{Unit: time.Millisecond, Sites: []string{"a", "x"}}, listCSV, `--sites has "x": want each of these at most once: a, b, c`},
		{Options{Unit: time.Millisecond, Pick: 4}, listCSV, `--pick 4: want 2 to 3`},
	} {
		if _, _, err := convert(t, tt.o, tt.text); err == nil || !strings.HasPrefix(err.Error(), tt.want) {
			t.Errorf("%.80q: got %v, want %s", tt.text, err, tt.want)
		}
	}
}

func TestGapsZerosAndAsymmetryAreHandledAndReported(t *testing.T) {
	// d has no measurement; a to c is slower than the path over b; e is measured against c only.
	const text = ",a,b,c,d,e\na,0,10,100,,\nb,30,0,0,,0\nc,100,40,0,,2\nd,,,,,\ne,,,,,\n"
	for _, tt := range []struct {
		o           Options
		want, noted string
	}{
		{Options{}, "a b c e: a>b 5ms b>a 15ms a=c 50ms a>e 26ms e>a 51ms b=c 20ms b=e 21ms c=e 1ms", "estimated by the shortest path: 2"},
		{Options{Symmetric: true}, "a b c e: a=b 10ms a=c 50ms ", "used for both: 2"},
		{Options{Gaps: GapsDown}, "a b c e: a>b 5ms b>a 15ms a=c 50ms a=e loss 100% b=c 20ms b=e loss 100% c=e 1ms", "without any measurement: d"},
		{Options{Sites: []string{"E", "b"}}, "e b: e=b 21ms", "2 zero and"},
	} {
		tt.o.Unit = time.Millisecond
		if p, notes := mustConvert(t, tt.o, text); !strings.HasPrefix(linksOf(p), tt.want) || !strings.Contains(notes, tt.noted) {
			t.Errorf("%+v: got %s, want %s and %q in\n%s", tt.o, linksOf(p), tt.want, tt.noted, notes)
		}
	}
}

func TestPathsAddDelaysAndCombineLosses(t *testing.T) {
	text := "graph [\n"
	for i := range 6 { // a ring
		text += fmt.Sprintf("node [ id %d ] edge [ source %[1]d target %d latency \"%d ms\" packet_loss 0.1 ]\n", i, (i+1)%6, 1<<i)
	}
	p, _ := mustConvert(t, Options{Sites: []string{"site0", "site4"}}, text+"]")
	if got, want := linksOf(p), "site0 site4: site0=site4 15ms loss 34.39%"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestSeveralFilesGiveTheirMedianOrATimeline(t *testing.T) {
	files := []string{"a,b,10\na,c,2", "b,a,90\na,b,90\na,c,2", "a,b,20\na,c,2"}
	if p, _ := mustConvert(t, Options{Unit: time.Millisecond, Sites: []string{"a", "b"}}, files...); linksOf(p) != "a b: a>b 10ms b>a 45ms" {
		t.Errorf("got %s", linksOf(p))
	}
	p, _ := mustConvert(t, Options{Unit: time.Millisecond, Every: time.Minute}, files...)
	if l := p.At(time.Minute)[planet.Pair{From: "b", To: "c"}]; l.Delay != 46*time.Millisecond || p.Duration != 3*time.Minute || len(p.Changes) != 7 {
		t.Errorf("got %s", p.Text())
	}
}

func TestNamesAndCoordinatesComeFromASecondFile(t *testing.T) {
	const servers = "\"id\",\"name\",\"title\",\"latitude\",\"longitude\"\n6,\"São Paulo\",x,-23.5,-46.6\n4,Oslo,x,,\n9,Unused,x,0,0\n"
	for names, want := range map[string]string{
		servers: `{"name": "oslo"},` + "\n" + `    {"name": "5"},` + "\n" + `    {"name": "são-paulo", "latitude": -23.5, "longitude": -46.6}`,
		strings.Replace(servers, "-23.5", "123", 1): `names:2: coordinates "123"`,
		servers + "4,Bergen,x,,":                    `names:5: id "4": want it once`,
		"id,name\n1,x":                              `names: no id occurs in the measurements`,
		"Oslo\nLima":                                `names: no header`,
	} {
		d := New(Options{})
		if err := d.Read("pings", strings.NewReader(wonderCSV)); err != nil {
			t.Fatal(err)
		}
		var got string
		if err := d.ReadNames("names", strings.NewReader(names)); err != nil {
			got = err.Error()
		} else if p, err := d.Planet(); err == nil {
			got = string(p.Text())
		}
		if !strings.Contains(got, want) {
			t.Errorf("%q: got %s, want %s", names, got, want)
		}
	}
}

func TestPickIsRepeatableAndAvoidsGaps(t *testing.T) {
	var lines []string
	for a := range 40 {
		for b := range a {
			if a%2 == b%2 || b == 0 { // two groups that only location 0 connects
				lines = append(lines, fmt.Sprintf("s%d,s%d,%d", a, b, a+b))
			}
		}
	}
	picked := func(seed uint64) string {
		o := Options{Unit: time.Millisecond, Pick: 6, Seed: seed, Sites: []string{"s7"}, Gaps: GapsRefuse}
		p, _ := mustConvert(t, o, strings.Join(lines, "\n"))
		if len(p.Sites) != 6 || p.Sites[0].Name != "s7" {
			t.Errorf("got %s", p.Names())
		}
		return fmt.Sprint(slices.Sorted(slices.Values(p.Names())))
	}
	first := picked(1)
	if slices.Reverse(lines); picked(1) != first || picked(2) == first {
		t.Errorf("seed 1 gave %s, and in reverse order %s; seed 2 gave %s", first, picked(1), picked(2))
	}
}

func TestExportedGraphImportsAsTheSamePlanet(t *testing.T) {
	p, err := planet.Load("../../../examples/planets/three-cities.json")
	if err != nil {
		t.Fatal(err)
	}
	p.Changes = []planet.Change{{At: time.Minute, Pair: planet.Pair{From: "kyoto", To: "zurich"}, OneWay: true, Link: planet.Link{Delay: 1234567, Loss: 0.007}}}
	for at, edges := range map[time.Duration]int{0: 6, time.Minute: 9} { // with one from each node to itself
		text, notes := GML(p, at, 1e9)
		again, _ := mustConvert(t, Options{}, string(text))
		if again, _ = again.BetweenSites(); !maps.Equal(again.At(0), p.At(at)) || *again.Sites[2].Place != *p.Sites[2].Place || bytes.Count(text, []byte("edge [")) != edges || len(notes) != 1 {
			t.Errorf("%s\n%q became %s", text, notes, again.Text())
		}
	}
	text, notes := GML(&planet.Planet{Sites: p.Sites, Changes: []planet.Change{{Pair: p.Changes[0].Pair, Link: planet.Link{Rate: 1e6}}}}, 0, 1e9)
	if !bytes.Contains(text, []byte("latency \"1 us\"\n    packet_loss 0.0\n")) || len(notes) != 2 {
		t.Errorf("got %s\n%q", text, notes)
	}
}

func TestGraphKeepsHostBandwidthsAndSelfLoops(t *testing.T) {
	p, notes := mustConvert(t, Options{}, `graph [
		node [ id 0 label "a" host_bandwidth_up "10 Mbit" host_bandwidth_down "125 Kibit" ] node [ id 1 label "b" bandwidth_up "fast" ]
		edge [ source 0 target 0 latency "15 ms" packet_loss 0.01 ] edge [ source 0 target 1 latency "100 ms" ] ]`)
	if linksOf(p) != "a b: a=a 15ms loss 1% a=b 100ms" || p.Sites[0] != (planet.Site{Name: "a", Upload: 10e6, Download: 128_000}) ||
		p.Sites[1].Upload != 0 || !strings.Contains(notes, `bandwidth "fast" is left out`) {
		t.Errorf("%s\n%s", p.Text(), notes)
	}
	text, _ := GML(p, 0, 1e9)
	if again, _ := mustConvert(t, Options{}, string(text)); linksOf(again) != linksOf(p)+" b=b 1ms" || again.Sites[0] != p.Sites[0] || again.Sites[1].Upload != 1e9 {
		t.Errorf("exported as %s", text)
	}
	if p, notes := mustConvert(t, inMS, listCSV+"a,a,3\n"); len(p.Changes) != 3 || !strings.Contains(notes, "to itself are left out") {
		t.Errorf("a list with a ping of a host to itself: %s\n%s", p.Text(), notes)
	}
}

// tsv is a matrix of n locations with gaps.
func tsv(n int, random *rand.Rand) string {
	var b strings.Builder
	for i := range n {
		for j := range n {
			rtt := 1 + 300*random.Float64()
			if i == j || random.IntN(100) == 0 {
				rtt = 0
			}
			fmt.Fprintf(&b, "%.2f\t", rtt)
		}
		b.WriteByte('\n')
	}
	return b.String()
}

func TestRowsAfterTheFirstOnesAreReadAlike(t *testing.T) {
	text := tsv(headRows+6, rand.New(rand.NewPCG(1, 1)))
	p, _ := mustConvert(t, inMS, text)
	last := strings.Fields(text)[(headRows+5)*(headRows+6)]
	if want, _ := time.ParseDuration(last + "ms"); p.At(0)[planet.Pair{From: "site70", To: "site1"}].Delay != want/2 {
		t.Errorf("want %v from site70 to site1", want/2)
	}
}

// convert fails the test if the result is a planet that does not load.
func TestDamagedFilesAreRefusedOrGiveAValidPlanet(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 1))
	for range 1000 {
		s := samples[random.IntN(len(samples))]
		text := []byte(s.text)
		for range 1 + random.IntN(3) {
			text[random.IntN(len(text))] = s.text[random.IntN(len(text))]
		}
		_, _, _ = convert(t, s.o, string(text))
	}
}

func FuzzImport(f *testing.F) {
	for _, s := range samples {
		f.Add(s.text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		_, _, _ = convert(t, inMS, text)
		if d := New(inMS); d.Read("f", strings.NewReader(wonderCSV)) == nil {
			_ = d.ReadNames("names", strings.NewReader(text))
		}
	})
}

// The larger matrix has ten times the values of the smaller one.
func BenchmarkImport(b *testing.B) {
	for _, n := range []int{285, 900} {
		b.Run(fmt.Sprint(n, "sites"), func(b *testing.B) {
			text := tsv(n, rand.New(rand.NewPCG(1, 1)))
			b.SetBytes(int64(len(text)))
			b.ReportAllocs()
			for b.Loop() {
				d := New(inMS)
				if err := d.Read("f", strings.NewReader(text)); err != nil {
					b.Fatal(err)
				}
				if _, err := d.Planet(); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}

package planetapi

import (
	"bytes"
	"encoding/json"
	"math/rand/v2"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/planet"
)

const sites = `"sites": [{"name": "a"}, {"name": "b"}, {"name": "c"}]`

const example = `{` + sites + `, "duration": "1m", "partitions": [{"at": "10s", "for": "20s", "sites": ["c"]}], "links": [
	{"from": "a", "to": "c", "delay": "10ms", "loss": "1%", "burst": 2}, {"at": "20s", "from": "a", "to": "c", "delay": "20ms"}]}`

func compile(text []byte) (*Network, []string, error) {
	var s Spec
	if err := json.Unmarshal(text, &s); err != nil {
		return nil, nil, err
	}
	return s.Compile()
}

func TestErrorsNameTheField(t *testing.T) {
	for spec, want := range map[string]string{
		`"sites": [{"name": "a"}]`:                                                     "spec.sites: 1 sites",
		`"sites": [{"name": "a"}, {"name": "a"}]`:                                      `spec.sites[1]: site "a" twice`,
		`"sites": [{"name": "a", "latitude": 91, "longitude": 0}, {"name": "b"}]`:      "spec.sites[0]: latitude",
		sites + `, "links": [{"from": "a", "to": "b"}, {"from": "a", "to": "x"}]`:      `spec.links[1]: no site "x"`,
		sites + `, "links": [{"from": "a", "to": "b", "loss": "0.5"}]`:                 "spec.links[0]: loss",
		`"sites": [{"name": "a"}, {"name": "b", "upload": "2mbps"}]`:                   `spec.sites[1]: upload "2mbps": want 1kbit`,
		sites + `, "duration": "soon"`:                                                 "spec: duration",
		sites + `, "version": 2`:                                                       "spec: version",
		sites + `, "delayMode": "add"`:                                                 "spec.delayMode",
		`"sites": [{"name": "a"}, {"name": "zürich"}]`:                                 "spec.sites[1]: name",
		sites + `, "podSelector": {"matchLabels": {"a b": "c"}}`:                       "spec.podSelector.matchLabels",
		sites + `, "podSelector": {"matchLabels": {"example.org/a": "c d"}}`:           "spec.podSelector.matchLabels",
		sites + `, "partitions": [{"sites": ["a"], "pods": ["p"]}]`:                    "spec.partitions[0].pods",
		sites + `, "nats": [{"type": "cone", "sites": ["a"]}]`:                         "spec.nats[0].type",
		sites + `, "nats": [{"type": "symmetric"}]`:                                    "spec.nats[0]: no pod",
		sites + `, "nats": [{"type": "symmetric", "sites": ["x"]}]`:                    "spec.nats[0].sites[0]",
		sites + `, "bottlenecks": [{"site": "x", "upload": "1mbit"}]`:                  "spec.bottlenecks[0].site",
		sites + `, "bottlenecks": [{"site": "a"}]`:                                     "spec.bottlenecks[0].upload",
		sites + `, "bottlenecks": [{"site": "a", "download": "1"}]`:                    "spec.bottlenecks[0].download",
		sites + `, "minPods": -1`:                                                      "spec.minPods",
		sites + `, "partitions": [{"sites": ["a", "x"]}]`:                              "spec.partitions[0].sites[1]",
		sites + `, "partitions": [{"sites": ["a", "b", "c"]}]`:                         "spec.partitions[0].sites: the partition separates nothing",
		sites + `, "partitions": [{"for": "0s", "sites": ["a"]}]`:                      "spec.partitions[0].for",
		sites + `, "duration": "1s", "partitions": [{"at": "1s", "sites": ["a"]}]`:     "spec.partitions[0].at",
		sites + `, "links": [{"from": "a", "to": "` + strings.Repeat("b", 1e6) + `"}]`: "spec.links: ",
	} {
		if _, _, err := compile([]byte("{" + spec + "}")); err == nil || !strings.HasPrefix(err.Error(), want) {
			t.Errorf("%.100s: %v, want %s", spec, err, want)
		}
	}
}

func TestWarningsNameTheFields(t *testing.T) {
	_, warnings, err := compile([]byte(`{` + sites + `, "links": [{"from": "a", "to": "b", "mtu": "1400"}, {"from": "b", "to": "a"}]}`))
	if err != nil || len(warnings) != 3 || !strings.Contains(warnings[0], "spec.links[0]: the link from a to b has no effect: spec.links[1] replaces it") ||
		!strings.HasPrefix(warnings[1], "spec.links[0]: duplicate and mtu") {
		t.Errorf("%q, %v", warnings, err)
	}
}

func TestBottleneckOfTheOnlySiteGetsAWarning(t *testing.T) {
	_, warnings, err := compile([]byte(`{"sites": [{"name": "a"}], "links": [{"from": "a", "to": "a"}], "bottlenecks": [{"site": "a", "upload": "1mbit"}]}`))
	if err != nil || len(warnings) != 1 || !strings.HasPrefix(warnings[0], "spec.bottlenecks") {
		t.Errorf("%q, %v", warnings, err)
	}
}

func TestPairsWithoutALinkAreNamed(t *testing.T) {
	const place = `"latitude": 0, "longitude": 0`
	for spec, want := range map[string]string{
		sites + `, "links": [{"from": "b", "to": "a"}, {"from": "a", "to": "c", "oneWay": true}, {"from": "c", "to": "c"}]`: "no delay: b and c; add",
		sites + `, "links": [{"from": "b", "to": "a"}, {"from": "a", "to": "c"}, {"from": "c", "to": "b", "at": "1s"}]`:     "",
		`"sites": [{"name": "a"}, {"name": "b"}, {"name": "c"}, {"name": "d"}]`:                                             "a and b, a and c, a and d, and 3 more; add",
		`"stretch": 2, "sites": [{"name": "a", ` + place + `}, {"name": "b", ` + place + `}]`:                               "",
	} {
		_, warnings, err := compile([]byte("{" + spec + "}"))
		if err != nil || (len(warnings) == 0) != (want == "") || !strings.Contains(strings.Join(warnings, ""), want) {
			t.Errorf("%s: %q, %v; want %q", spec, warnings, err, want)
		}
	}
}

func TestSiteHasHostRatesAndALinkThatOutlastsAPartition(t *testing.T) {
	n, _, err := compile([]byte(`{"sites": [{"name": "a", "upload": "2mbit", "download": "1gbit"}, {"name": "b"}],
		"links": [{"from": "a", "to": "a", "delay": "15ms"}], "partitions": [{"sites": ["a"]}]}`))
	if err != nil {
		t.Fatal(err)
	}
	want := planet.Table{{From: "a", To: "a"}: {Delay: 15 * time.Millisecond}, {From: "a", To: "b"}: {Loss: 1}, {From: "b", To: "a"}: {Loss: 1}}
	if site := n.Site("a"); !reflect.DeepEqual(n.At(0), want) || site.Upload != 2e6 || site.Download != 1e9 {
		t.Errorf("links %v, site %+v", n.At(0), site)
	}
}

func TestPartitionEndsWithTheLinksOfThatTime(t *testing.T) {
	n, _, err := compile([]byte(example))
	if err != nil {
		t.Fatal(err)
	}
	var at time.Duration
	for _, want := range []string{"0s delay 10ms loss 1% burst 2", "10s loss 100%", "20s loss 100%", "30s delay 20ms", "1m0s clean"} {
		links := n.At(at)
		if got := at.String() + " " + links[planet.Pair{From: "c", To: "a"}].String(); got != want || links[planet.Pair{From: "a", To: "b"}] != (planet.Link{}) {
			t.Errorf("%s in %v, want %s", got, links, want)
		}
		_, at = n.Step(at)
	}
	if at != 0 {
		t.Errorf("a step at %v follows the end", at)
	}
}

func TestPlanetFilesAreSpecs(t *testing.T) {
	files, _ := filepath.Glob("../../examples/planets/[a-z]*.json")
	if len(files) == 0 {
		t.Fatal("no examples")
	}
	for _, name := range files {
		text, _ := os.ReadFile(name)
		file, err := planet.Parse(name, text)
		if err != nil {
			t.Fatal(err)
		}
		want := file.At(0)
		for pair, link := range want {
			link.MTU, link.Duplicate = 0, 0
			want[pair] = link
		}
		if n, _, err := compile(file.Text()); err != nil || !reflect.DeepEqual(n.At(0), want) {
			t.Errorf("%s: other links, or %v", name, err)
		}
	}
}

func checkSpec(t *testing.T, text []byte) {
	var s Spec
	if json.Unmarshal(text, &s) != nil {
		return
	}
	n, _, err := s.Compile()
	if err != nil {
		if !strings.HasPrefix(err.Error(), "spec.") && !strings.HasPrefix(err.Error(), "spec: ") {
			t.Errorf("%s: the error names no field: %v", text, err)
		}
		return
	}
	if last, next := n.Step(15 * time.Second); !reflect.DeepEqual(n.At(last), n.At(15*time.Second)) || next != 0 && next <= 15*time.Second {
		t.Errorf("%s: steps %v and %v around 15s", text, last, next)
	}
}

func TestDamagedSpecs(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	for range 3000 {
		text := []byte(example)
		text[r.IntN(len(text))] = example[r.IntN(len(text))]
		checkSpec(t, text)
	}
}

func FuzzSpec(f *testing.F) {
	f.Add([]byte(example))
	f.Fuzz(checkSpec)
}

// schema is the part of the CRD's schema that says which keys exist.
type schema struct {
	Properties map[string]schema
	Items      *schema
}

// The API server drops a key that the schema lacks, and the agents ignore one that Spec lacks.
func TestSchemaHasTheKeysOfSpec(t *testing.T) {
	var crd struct {
		Spec struct {
			Versions []struct{ Schema map[string]schema }
		}
	}
	for in := yaml.NewDecoder(bytes.NewReader(Manifest("image"))); crd.Spec.Versions == nil; {
		if err := in.Decode(&crd); err != nil {
			t.Fatal(err)
		}
	}
	var compare func(schema, reflect.Type)
	compare = func(s schema, typ reflect.Type) {
		if typ.Kind() == reflect.Slice {
			compare(*s.Items, typ.Elem())
		}
		if typ.Kind() != reflect.Struct || typ == reflect.TypeFor[time.Time]() {
			return
		}
		if len(s.Properties) != typ.NumField() {
			t.Errorf("%s has %d fields, and the schema %d", typ, typ.NumField(), len(s.Properties))
		}
		for field := range typ.Fields() {
			key, _, _ := strings.Cut(field.Tag.Get("json"), ",")
			if property, ok := s.Properties[key]; ok {
				compare(property, field.Type)
			} else {
				t.Errorf("the schema lacks %s of %s", key, typ)
			}
		}
	}
	compare(crd.Spec.Versions[0].Schema["openAPIV3Schema"].Properties["spec"], reflect.TypeFor[Spec]())
	if got, want := reflect.TypeFor[Link]().NumField(), len(planet.Properties())+4; got != want {
		t.Errorf("Link has %d fields, and a planet file %d keys", got, want)
	}
}

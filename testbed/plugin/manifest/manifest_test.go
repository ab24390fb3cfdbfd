package manifest

import (
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/planetmesh/planetmesh/testbed/planetapi"
)

const (
	header = "apiVersion: planetmesh.io/v1alpha1\nkind: Experiment\nmetadata: {name: test}\n"
	pod    = "---\n{apiVersion: v1, kind: Pod, metadata: {name: p}, spec: {containers: [{name: c, image: i}]}}\n"
	world  = "---\n{apiVersion: planetmesh.io/v1alpha1, kind: Planet, metadata: {name: w}, spec: {sites: [{name: a}, {name: b}]}}\n"
)

func workload(apiVersion, kind, spec string) string {
	return "---\n{apiVersion: " + apiVersion + ", kind: " + kind + ", metadata: {name: w}, spec: {" + spec + "template: {spec: {containers: [{name: c}]}}}}\n"
}

func configMap(data string) string {
	return "---\n{apiVersion: v1, kind: ConfigMap, metadata: {name: c}, data: " + data + "}\n"
}

// chart has the forms that helm template prints.
const chart = `---
# Source: store/templates/empty.yaml
---
{apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRoleBinding, metadata: {name: admin}}
---
{apiVersion: v1, kind: Secret, metadata: {name: key, namespace: kube-system, labels: null}}
---
{apiVersion: v1, kind: Pod, metadata: {name: test, annotations: {helm.sh/hook: test}}}
---
{apiVersion: batch/v1, kind: Job, metadata: {name: init, annotations: {helm.sh/hook: "post-install,post-upgrade"}}, spec: {template: {spec: {containers: [{name: c}]}}}}
---
{apiVersion: apps/v1, kind: Deployment, metadata: {name: box}, spec: {template: {metadata: {annotations: null}, spec: {volumes: null, containers: [{name: c}]}}}}
`

func readFile(path, _ string) ([]byte, error) {
	if text, ok := map[string]string{"chart": chart, "list": "kind: List", "values": "replicas: 3", "template": "a: b\n{{ end }}", "pod": pod}[path]; ok {
		return []byte(text), nil
	}
	return nil, errors.New("no such file")
}

func TestRenderedChartIsAWorkload(t *testing.T) {
	r := mustRender(t, header+"spec: {manifests: [chart]}\n"+world, nil)
	if all := string(r.Lists()); len(r.Support) != 1 || r.Pods() != 2 || strings.Contains(all, "kube-system") || strings.Contains(all, "ClusterRoleBinding") {
		t.Errorf("got %s", all)
	}
	for _, want := range []string{"chart:4: ClusterRoleBinding/admin is skipped", "metadata.namespace kube-system is ignored", "Secret/key goes into the archive", "chart:8: Pod/test is skipped"} {
		if !strings.Contains(strings.Join(r.Warnings, "\n"), want) {
			t.Errorf("got %q, want %q", r.Warnings, want)
		}
	}
}

func mustRenderOn(t *testing.T, sites []string, text string) *Run {
	t.Helper()
	e, err := Parse("f", []byte(header+"spec: {planetFile: p}\n"+text), func(_, _ string) ([]byte, error) {
		return []byte(`{"version": 1, "sites": [{"name": "` + strings.Join(sites, `"}, {"name": "`) + `"}]}`), nil
	})
	if err != nil {
		t.Fatalf("%q: %v", sites, err)
	}
	r, err := e.Render(Input{ID: "id"})
	if err != nil {
		t.Fatalf("%q: %v", sites, err)
	}
	return r
}

func TestEverySiteOfAPlanetFileGetsAValidName(t *testing.T) {
	random, parts := rand.New(rand.NewPCG(1, 2)), []string{"a", "ä", "ø", "東", "-", ".", "_", "1", "site-2", strings.Repeat("x", 20)}
	for range 300 {
		sites := []string{"a"}
		for len(sites) < 12 {
			var name string
			for range 1 + random.IntN(3) {
				name += parts[random.IntN(len(parts))]
			}
			if !slices.Contains(sites, name) {
				sites = append(sites, name)
			}
		}
		got := mustRenderOn(t, sites, pod).Network.Sites()
		for i, name := range sites {
			if len(got) != len(sites) || planetapi.IsLabelValue(name) && got[i] != name {
				t.Fatalf("%q became %q", sites, got)
			}
		}
	}
}

func TestLargePlanetFileGivesTheSitesInUse(t *testing.T) {
	var sites []string
	for i := range planetapi.MaxSites + 1 {
		sites = append(sites, fmt.Sprint("s", i))
	}
	text := strings.Replace(world, "sites: [{name: a}, {name: b}]", "partitions: [{sites: [s70]}], links: [{from: s0, to: s90, delay: 1ms}]", 1) +
		workload("apps/v1", "StatefulSet", "replicas: 3, ") + strings.Replace(pod, "name: p", "name: p, labels: {planetmesh.io/location: s50}", 1)
	if got := strings.Join(mustRenderOn(t, sites, text).Network.Sites(), " "); got != "s0 s1 s2 s50 s70 s90" {
		t.Errorf("got %s", got)
	}
	if got := mustRenderOn(t, sites[:planetapi.MaxSites], text).Network.Sites(); len(got) != planetapi.MaxSites {
		t.Errorf("a file that fits has lost sites: %v", got)
	}
}

func check(text string) (*Experiment, Checked, error) {
	e, err := Parse("f", []byte(text), readFile)
	if err != nil {
		return nil, Checked{}, err
	}
	c, err := e.Check()
	return e, c, err
}

func mustRender(t *testing.T, text string, values Values) *Run {
	t.Helper()
	e, _, err := check(text)
	if err != nil {
		t.Fatal(err)
	}
	r, err := e.Render(Input{ID: "id", Image: "agent", Values: values, Repetition: 2})
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func compact(v any) string {
	text, _ := json.Marshal(v)
	return string(text)
}

func TestValuesStayText(t *testing.T) {
	text := header + "spec: {parameters: {v: x}}\n" + pod + configMap(`{plain: $(params.v), quoted: "$(params.v)", inside: x$(params.v)$(planet.run), shell: $(date)$(HOME)}`)
	values := []string{"010", "1.10", "1e3", "0x1f", "no", "true", "null", "~", "2026-01-01", "a: b", "{a: b}", "x\n---\nkind: Pod", "*a", `", b: "`, "$(params.v)", "$(planet.image)", "12345678901234567890"}
	random := rand.New(rand.NewPCG(1, 2))
	for range 200 {
		const alphabet = "\n\"'\\:-{}[],#&*!|>%@ a$()"
		var b []byte
		for range 1 + random.IntN(12) {
			b = append(b, alphabet[random.IntN(len(alphabet))])
		}
		values = append(values, string(b))
	}
	for _, v := range append(values, "4", "-1.5") {
		want := Object{"plain": v, "quoted": v, "inside": "x" + v + "2", "shell": "$(date)$(HOME)"}
		if v == "4" || v == "-1.5" {
			want["plain"] = json.Number(v)
		}
		if diff := cmp.Diff(want, mustRender(t, text, Values{"v": v}).Support[0].at("data")); diff != "" {
			t.Errorf("%q (-want +got):\n%s", v, diff)
		}
	}
}

func TestParametersAreReadAsWritten(t *testing.T) {
	e, _, err := check(header + "spec: {parameters: {a: [1.10, 010], b: [no, 1e3]}}\n" + pod + configMap("{a: $(params.a), b: $(params.b)}"))
	if want := `[{"a":"1.10","b":"no"},{"a":"1.10","b":"1e3"},{"a":"010","b":"no"},{"a":"010","b":"1e3"}]`; err != nil || compact(e.Combinations()) != want {
		t.Errorf("got %v, %v", e, err)
	}
}

func TestInvalidFilesNameLineAndCause(t *testing.T) {
	bomb, many := "{a: &a ["+strings.Repeat("x", 1000)+"]", "[1,2,3,4,5,6,7,8,9,10,11]"
	for c := 'b'; c < 'z'; c++ {
		bomb += ", " + string(c) + ": &" + string(c) + " [*" + string(c-1) + ", *" + string(c-1) + "]"
	}
	for text, want := range map[string]string{
		pod:                                          "f: not an experiment",
		header:                                       "f: 0 pods",
		header + "spec: {run: 2}\n":                  "f:4: spec.run: unknown key; want runs",
		header + "spec: {timeout: 5}\n":              "f:4: spec.timeout",
		header + "spec: {planetFile: x}\n":           "f:4: spec.planetFile: no such file",
		header + "spec: {plot: {x: a}}\n":            "f:4: spec.plot.x",
		header + "spec: {parameters: {a: []}}\n":     "f:4: spec.parameters.a: 0 values",
		header + "spec: {parameters: {a: [1, 1]}}\n": "each value once",
		header + "spec: {parameters: {a: [[1]]}}\n":  "f:4: spec.parameters.a[0]: a list",
		header + "spec: {parameters: {a: " + many + ", b: " + many + ", c: " + many + "}}": "at most 1000 combinations",
		header + "spec: {parameters: {a: 1}}\n" + pod:                                      "nothing uses the parameter a",
		header + pod + configMap("{a: $(params.typo)}"):                                    "f:7: unknown reference $(params.typo)",
		header + pod + configMap("{$(planet.run): a}"):                                     "f:7: key",
		header + pod + configMap("&a {a: *a}"):                                             "too large or too deeply nested",
		header + pod + configMap(bomb+"}"):                                                 "too large or too deeply nested",
		header + pod + configMap("{a: .nan}"):                                              "not a value of JSON",
		header + pod + configMap("{}, items: [{kind: ClusterRoleBinding}]"):                "unknown key items",
		header + pod + pod: "f:7: Pod/p is in the experiment twice",
		header + workload("v1", "ClusterRoleBinding", ""):                                                      `f:5: kind "ClusterRoleBinding"`,
		header + workload("example.org/v1", "Job", ""):                                                         "want batch/v1",
		header + "spec: {manifests: pod}\n":                                                                    "f:4: spec.manifests",
		header + "spec: {manifests: [pod, x]}\n":                                                               "f:4: spec.manifests[1]: no such file",
		header + "spec: {manifests: [pod, pod]}\n":                                                             "pod:2: Pod/p is in the experiment twice",
		header + "spec: {manifests: [list]}\n":                                                                 `list:1: kind "List"`,
		header + "spec: {manifests: [values]}\n":                                                               `values:1: kind ""`,
		header + "spec: {manifests: [template]}\n":                                                             "template: yaml: line",
		header + workload("batch/v1", "Job", "completions: 3, "):                                               "spec.completions is 3 and spec.parallelism 1",
		header + workload("apps/v1", "Deployment", `replicas: "3", `):                                          "spec.replicas",
		header + workload("apps/v1", "StatefulSet", "podManagementPolicy: OrderedReady, "):                     "want Parallel",
		header + world + pod + workload("apps/v1", "Deployment", "replicas: 2, "):                              "other locations in each run",
		header + strings.Replace(world, "sites", "site", 1) + pod:                                              "site: unknown key; want sites",
		header + strings.Replace(world, "spec: {", "spec: {links: [{loss: 10}], ", 1) + pod:                    "loss: a plain number; want a value with its unit",
		header + strings.Replace(world, "spec: {", "spec: {stretch: far, ", 1) + pod:                           "stretch: JSON string; want a number",
		header + strings.Replace(world, "spec: {", "spec: {minPods: 2, ", 1) + pod:                             "selects 1 pods",
		header + world + strings.Replace(pod, "name: p", "name: p, labels: {planetmesh.io/location: x}", 1):    `no site "x"`,
		header + strings.Replace(world, "spec: {", "spec: {links: [{from: a, to: b, delay: soon}], ", 1) + pod: "f:5: Planet: spec.links[0]",
	} {
		if _, _, err := check(text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q, for\n%.400s", err, want, text)
		}
	}
}

func TestEverythingThatARunCausesHasItsLabel(t *testing.T) {
	text := header + world + workload("apps/v1", "StatefulSet", "replicas: 2, selector: {matchLabels: {a: b}}, volumeClaimTemplates: [{}], ") + pod + strings.Replace(pod, "name: p", "name: q", 1)
	r := mustRender(t, text, nil)
	set := r.Workloads[0]
	for i, labels := range []Object{set.at("metadata", "labels"), set.at("spec", "selector", "matchLabels"), set.pod.at("metadata", "labels"), set.at("spec").list("volumeClaimTemplates")[0].at("metadata", "labels")} {
		if labels[IDLabel] != "id" {
			t.Errorf("labels %d: %v", i, labels)
		}
	}
	if p := r.Planet; p.Metadata.Labels[IDLabel] != "id" || p.Spec.PodSelector.MatchLabels[IDLabel] != "id" || p.Spec.MinPods != 4 {
		t.Errorf("got %+v", p)
	}
	if got := r.Workloads[2].pod.at("metadata", "labels").text("planetmesh.io/location"); got != "b" {
		t.Errorf("the second pod is at %q", got)
	}
	if _, c, _ := check(text); strings.Join(c.Resources, " ") != "persistentvolumeclaims planets.planetmesh.io pods statefulsets.apps" {
		t.Errorf("got %v", c.Resources)
	}
}

func TestOnlyPodsOfThePlanetWaitForIt(t *testing.T) {
	r := mustRender(t, header+strings.Replace(world, "spec: {", "spec: {podSelector: {matchLabels: {in: x}}, ", 1)+pod+strings.Replace(pod, "name: p}, spec: {", "name: q, labels: {in: x}}, spec: {initContainers: [{name: own}], ", 1), nil)
	for i, want := range []string{`["wait","/planet/peers"]`, `["wait","/planet/peers","/planet/location"]`} {
		if got := compact(r.Workloads[i].containers()[0]["args"]); got != want {
			t.Errorf("pod %d: %s", i, got)
		}
	}
}

func TestRelaxLeavesNoConstraintButThePlatform(t *testing.T) {
	r := mustRender(t, header+"spec: {sidecar: false}\n"+strings.Replace(pod, "spec: {", `spec: {nodeName: n, nodeSelector: {zone: z, kubernetes.io/arch: arm64},
  topologySpreadConstraints: [{whenUnsatisfiable: DoNotSchedule, minDomains: 3}],
  affinity: {nodeAffinity: {`+required+`: {nodeSelectorTerms: [{matchExpressions: []}]}}, podAntiAffinity: {`+required+`: [{topologyKey: k}]}}, `, 1), nil)
	changed, spec := r.PreferConstraints(), r.Workloads[0].at("spec")
	got := compact(spec)
	if !changed || r.PreferConstraints() || strings.Count(got, `"weight"`) != 4 ||
		compact(spec["nodeSelector"]) != `{"kubernetes.io/arch":"arm64"}` {
		t.Errorf("got %s", got)
	}
	for _, word := range []string{required, "nodeName", "DoNotSchedule", "minDomains"} {
		if strings.Contains(got, word) {
			t.Errorf("%s is left in %s", word, got)
		}
	}
}

func FuzzExperiment(f *testing.F) {
	f.Add(header + "spec: {parameters: {n: [1, 2]}}\n" + world + workload("batch/v1", "Job", "parallelism: $(params.n), ") + configMap("{<<: &a {b: c}, d: *a}"))
	f.Add(header + "spec: {manifests: [chart]}\n" + chart)
	f.Fuzz(func(t *testing.T, text string) {
		e, _, err := check(text)
		if err != nil {
			return
		}
		r := mustRender(t, text, e.Combinations()[0])
		if r.PreferConstraints(); !json.Valid(r.WorkloadList()) {
			t.Errorf("got %s", r.WorkloadList())
		}
	})
}

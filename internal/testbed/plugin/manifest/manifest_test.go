package manifest

import (
	"encoding/json"
	"errors"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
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

func check(text string) (*Experiment, Checked, error) {
	e, err := Parse("f", []byte(text), func(string) ([]byte, error) { return nil, errors.New("no such file") })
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
		header + pod + pod: "f:7: Pod/p is in the file twice",
		header + workload("v1", "ClusterRoleBinding", ""):                                                      `f:5: kind "ClusterRoleBinding"`,
		header + workload("example.org/v1", "Job", ""):                                                         "want batch/v1",
		header + strings.Replace(pod, "name: p", "name: p, namespace: kube-system", 1):                         "remove metadata.namespace",
		header + workload("batch/v1", "Job", "completions: 3, "):                                               "spec.completions is 3 and spec.parallelism 1",
		header + workload("apps/v1", "Deployment", `replicas: "3", `):                                          "spec.replicas",
		header + workload("apps/v1", "StatefulSet", "podManagementPolicy: OrderedReady, "):                     "want Parallel",
		header + world + pod + workload("apps/v1", "Deployment", ""):                                           "other locations in each run",
		header + strings.Replace(world, "sites", "site", 1) + pod:                                              `f:5: Planet/w: json: unknown field "site"`,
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
	changed, spec := r.Relax(), r.Workloads[0].at("spec")
	got := compact(spec)
	if !changed || r.Relax() || strings.Count(got, `"weight"`) != 4 || compact(spec["nodeSelector"]) != `{"kubernetes.io/arch":"arm64"}` {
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
	f.Fuzz(func(t *testing.T, text string) {
		e, _, err := check(text)
		if err != nil {
			return
		}
		r := mustRender(t, text, e.Combinations()[0])
		if r.Relax(); !json.Valid(r.WorkloadList()) {
			t.Errorf("got %s", r.WorkloadList())
		}
	})
}

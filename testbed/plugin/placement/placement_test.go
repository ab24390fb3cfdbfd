package placement

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"path"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/testbed/planetapi"
	"github.com/planetmesh/planetmesh/testbed/plugin/kubectl"
)

// api is a cluster whose nodes e1 and e2 are 80 ms from w1. The tainted node c1 is far from all others.
type api struct {
	answers map[string]string // by the last element of the path; others are forbidden

	mu      sync.Mutex
	patches map[string]string // by pod
	refused string            // a pod
}

func newAPI(matrix string) *api {
	var nodes []string
	for i, name := range []string{"c1", "e1", "e2", "w1"} {
		taints := ""
		if name == "c1" {
			taints = `{"key": "control-plane", "effect": "NoSchedule"}`
		}
		nodes = append(nodes, fmt.Sprintf(`{"metadata": {"name": %q, "labels": {"kubernetes.io/hostname": %[1]q, "side": %q, "number": "%d"}}, "spec": {"taints": [%s]},
			"status": {"allocatable": {"pods": "110", "cpu": "2", "memory": "4Gi"}}}`, name, name[:1], i, taints))
	}
	return &api{patches: map[string]string{}, answers: map[string]string{
		"--output=json": `{"clusters": [{}], "contexts": [{}]}`, "nodes": `{"items": [` + strings.Join(nodes, ",") + `]}`,
		planetapi.RTTConfigMap: `{"data": {"json": ` + strconv.Quote(matrix) + `}}`,
	}}
}

const farApart = `{"groups": [["c1"], ["e1", "e2"], ["w1"]], "microseconds": [[], [50000], [50000, 80000]]}`

func (a *api) Run(_ context.Context, _ io.Reader, stdout io.Writer, args ...string) (string, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if i := slices.Index(args, "pods"); i >= 0 {
		if slices.Contains(args, a.refused) {
			return "", errors.New("Error from server (NotFound): " + a.refused)
		}
		for _, name := range args[i+1:] {
			a.patches[name] = strings.TrimPrefix(args[i-1], "--patch=")
		}
		return "", nil
	}
	answer, ok := a.answers[path.Base(args[len(args)-1])]
	if !ok {
		return "", errors.New("Error from server (Forbidden): no")
	}
	_, err := io.WriteString(stdout, answer)
	return "", err
}

// mustPlan plans for the sites a and b with these links, and returns the List with gates too.
func (a *api) mustPlan(t *testing.T, links []planetapi.Link, objects ...string) (_ *Placer, gated string) {
	t.Helper()
	must := func(err error) {
		if t.Helper(); err != nil {
			t.Fatal(err)
		}
	}
	client, err := kubectl.Open(t.Context(), a, kubectl.Options{}, io.Discard)
	must(err)
	c, err := Read(t.Context(), client)
	must(err)
	list := []byte(`{"apiVersion": "v1", "kind": "List", "items": [` + strings.Join(objects, ",") + `]}`)
	p, err := c.Plan(&planetapi.Planet{Spec: planetapi.Spec{Sites: []planetapi.Site{{Name: "a"}, {Name: "b"}}, Links: links}}, list)
	must(err)
	list, err = p.Gate(list)
	must(err)
	return p, string(list)
}

func link(at, delay string) []planetapi.Link {
	return []planetapi.Link{{At: at, From: "a", To: "b", Delay: delay}}
}

func job(pods int, cpu, spec string) string {
	return fmt.Sprintf(`{"kind": "Job", "metadata": {"name": "j"}, "spec": {"parallelism": %d, "template": {"spec": {%s "containers": [{"resources": {"requests": {"cpu": %q}}}]}}}}`, pods, spec, cpu)
}

func newPod(name string, index int) (p kubeobj.Pod) {
	p.Metadata = kubeobj.Metadata{Name: name, UID: name, Annotations: map[string]string{gate: "Job/j"}}
	if index >= 0 {
		p.Metadata.Labels = map[string]string{"batch.kubernetes.io/job-completion-index": strconv.Itoa(index)}
	}
	return p
}

func TestChoice(t *testing.T) {
	affinity := func(kind, value string) string {
		return `"affinity": {"nodeAffinity": {"` + kind + `DuringSchedulingIgnoredDuringExecution": ` + value + `}},`
	}
	const tolerate = `"tolerations": [{"operator": "Exists"}],`
	const pinned = `{"kind": "Pod", "metadata": {"name": "p", "labels": {"planetmesh.io/location": "a"}}, "spec": {"nodeName": "w1"}}`
	long, short, plain := link("", "50ms"), link("", "10ms"), job(6, "10m", "")
	for name, c := range map[string]struct {
		matrix        string
		links         []planetapi.Link
		objects       string
		want, warning string // the first node for a and for b; empty without a gate
	}{
		"no matrix":           {"", short, plain, "", ""},
		"one group":           {`{"groups": [["e1", "e2", "w1"]]}`, short, plain, "", ""},
		"only c1 is far":      {strings.Replace(farApart, "80000", "900", 1), short, plain, "", ""},
		"long link":           {farApart, long, job(4, "1", ""), "e1 e1", ""},
		"long link, spread":   {farApart, long, job(3, "10m", ""), "e1 w1", ""},
		"short link":          {farApart, short, job(3, "10m", ""), "e1 e1", ""},
		"short link later":    {farApart, append(link("1m", "10ms"), long...), job(3, "10m", ""), "e1 e1", ""},
		"no link":             {farApart, nil, job(3, "10m", ""), "e1 e1", ""},
		"capacity first":      {farApart, short, job(5, "1", ""), "e1 w1", "a target RTT of 20ms and a real RTT of 80ms"},
		"no capacity":         {farApart, long, job(9, "1", ""), "e1 w1", "do not fit"},
		"no answers":          {`{"groups": [["e1", "e2"], ["w1"]]}`, long, job(3, "10m", ""), "e1 e1", ""},
		"beside a pinned pod": {farApart, short, plain + "," + pinned, "w1 w1", ""},
		"node selector":       {farApart, short, job(6, "10m", `"nodeSelector": {"side": "w"},`), "", ""},
		"preference":          {farApart, short, job(6, "10m", affinity("preferred", `[{"weight": 1, "preference": {"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["w1"]}]}}]`)), "", ""},
		"toleration and affinity": {farApart, long, job(6, "10m", tolerate+affinity("required",
			`{"nodeSelectorTerms": [{"matchExpressions": [{"key": "number", "operator": "Lt", "values": ["1"]}]}, {"matchExpressions": [{"key": "side", "operator": "NotIn", "values": ["c", "e"]}]}]}`)), "c1 w1", ""},
	} {
		p, gated := newAPI(c.matrix).mustPlan(t, c.links, c.objects)
		var got []string
		for _, site := range p.sites {
			if w := p.workloads["Job/j"]; w != nil {
				got = append(got, p.nodes(&pod{workload: w, site: site})[0].Metadata.Name)
			}
		}
		warnings := strings.Join(p.Warnings(), "\n")
		if strings.Join(got, " ") != c.want || strings.Count(gated, "schedulingGates") != min(1, len(got)) || !strings.Contains(warnings, c.warning) || (warnings == "") != (c.warning == "") {
			t.Errorf("%s: nodes %q, warnings %q; want %q, %q\n%s", name, got, warnings, c.want, c.warning, gated)
		}
	}
}

func TestUserWhoMayNotListNodesIsWarned(t *testing.T) {
	a := newAPI(farApart)
	delete(a.answers, "nodes")
	if p, gated := a.mustPlan(t, nil, job(2, "1", "")); len(p.Warnings()) != 1 || strings.Contains(gated, gate) {
		t.Errorf("warnings %q, objects %s", p.Warnings(), gated)
	}
}

func TestPodsGetTheirAffinityAndLoseTheirGate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newAPI(farApart)
		const own = `{"weight":1,"preference":{"matchExpressions":[{"key":"side","operator":"Exists"}]}}`
		p, gated := a.mustPlan(t, link("", "50ms"), job(3, "10m", `"schedulingGates": [{"name": "own"}], "affinity": {"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [`+own+`]}},`))
		if !json.Valid([]byte(gated)) || !strings.Contains(gated, `"schedulingGates":[{"name":"own"},{"name":"planetmesh.io/placement"}]`) || !strings.Contains(gated, `{"planetmesh.io/placement":"Job/j"}`) {
			t.Errorf("objects: %s", gated)
		}
		ended := make(chan error, 1)
		go func() { ended <- p.Run(t.Context()) }()
		observe := func(pods ...kubeobj.Pod) {
			p.Observe(slices.Values(pods))
			synctest.Wait()
		}
		expect := func(name, label, nodes string) {
			t.Helper()
			want := `{` + label + `"spec":{"affinity":{"nodeAffinity":{"preferredDuringSchedulingIgnoredDuringExecution":[` + own +
				`,{"weight":100,"preference":{"matchExpressions":[{"key":"kubernetes.io/hostname","operator":"In","values":[` + nodes +
				`]}]}}]}},"schedulingGates":[{"$patch":"delete","name":"planetmesh.io/placement"}]}}`
			if a.patches[name] != want {
				t.Errorf("%s:\ngot  %s\nwant %s", name, a.patches[name], want)
			}
			delete(a.patches, name)
		}
		first, second := newPod("first", 0), newPod("second", 1)
		observe(first, second)
		expect("first", "", `"e1","e2"`)
		expect("second", "", `"w1"`)

		first.Spec.NodeName, second.Metadata.UID = "e2", "replaced"
		observe(first, second)
		expect("second", "", `"w1"`)
		observe(first, newPod("no-index", -1))
		expect("no-index", `"metadata":{"labels":{"planetmesh.io/location":"b"}},`, `"w1"`)
		if len(a.patches)+len(p.Warnings()) > 0 {
			t.Errorf("further patches %v, warnings %q", a.patches, p.Warnings())
		}
		first.Spec.NodeName = "w1"
		if observe(first); len(p.Warnings()) != 1 || !strings.Contains(p.Warnings()[0], "such as first") {
			t.Errorf("a pod outside its group gives the warnings %q", p.Warnings())
		}

		a.refused = "gone"
		observe(newPod("gone", 0), newPod("third", 2))
		observe(newPod("third", 2))
		time.Sleep(tries * pause)
		synctest.Wait()
		if expect("third", "", `"e1","e2"`); len(ended) > 0 {
			t.Fatalf("a deleted pod ends Run: %v", <-ended)
		}
		observe(newPod("gone", 0))
		if err := <-ended; !errors.Is(err, kubeobj.ErrNotFound) {
			t.Errorf("a pod that cannot be patched: %v", err)
		}
	})
}

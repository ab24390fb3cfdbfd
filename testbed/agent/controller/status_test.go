package controller

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/testbed/planetapi"
	"github.com/planetmesh/planetmesh/testbed/report"
)

// cluster is a namespace with one Planet of the sites a, b and c, and agents on the nodes n1 and n2.
type cluster struct {
	*testing.T
	namespace
	planet planetapi.Planet
}

func newCluster(t *testing.T) *cluster {
	c := &cluster{T: t, namespace: namespace{now: time.Unix(1e9, 0), agents: map[string]agent{"n1": {}, "n2": {}}}}
	c.planet.Metadata = kubeobj.Metadata{Name: "p", UID: "p", Generation: 1}
	c.planet.Spec.Sites = []planetapi.Site{{Name: "a"}, {Name: "b"}, {Name: "c"}}
	return c
}

func (c *cluster) addPod(name, node string, labels map[string]string) *pod {
	p := new(pod)
	p.Metadata.Name, p.Metadata.UID, p.Metadata.Labels, p.Spec.NodeName = name, name, labels, node
	p.Status.PodIPs = []struct{ IP string }{{fmt.Sprint("10.0.0.", len(c.pods))}}
	c.pods = append(c.pods, p)
	return p
}

// update stores the next status as the API server would, and annotates the pods.
func (c *cluster) update() {
	c.Helper()
	for pass := range 2 {
		c.owners = make(map[string]string)
		status := c.status(&c.planet, compile(&c.planet))
		if pass == 1 && !reflect.DeepEqual(status, c.planet.Status) {
			c.Fatalf("the status does not settle (-stored +next):\n%s", cmp.Diff(c.planet.Status, status))
		}
		text, _ := json.Marshal(status)
		c.planet.Status = planetapi.Status{}
		if err := json.Unmarshal(text, &c.planet.Status); err != nil {
			c.Fatal(err)
		}
	}
	want := annotations([]planetapi.Status{c.planet.Status}, c.pods)
	for _, p := range c.pods {
		p.Metadata.Annotations = map[string]string{planetapi.InEffect: want[p.Metadata.UID]}
	}
}

// apply has the agents of some nodes report the current revision.
func (c *cluster) apply(nodes ...string) {
	c.Helper()
	c.update()
	for _, node := range nodes {
		a := c.agents[node]
		a.Started, a.Time, a.Planets = time.Unix(1, 0).UTC(), c.now, map[string]report.Planet{"p": {Revision: c.planet.Status.Revision}}
		c.agents[node] = a
	}
	c.update()
}

// expect checks the state, a part of the message, and the annotation of each pod, with "-" for none.
func (c *cluster) expect(state planetapi.State, message, annotated string) {
	c.Helper()
	c.update()
	var got string
	for _, p := range c.pods {
		got += (p.Metadata.Annotations[planetapi.InEffect] + "-")[:1]
	}
	if s := c.planet.Status; s.State != state || !strings.Contains(s.Message, message) || got != annotated || (s.Conditions[0].Status == "True") != (state == planetapi.Active) {
		c.Fatalf("%s %q, pods %s, %v; want %s %q, pods %s", s.State, s.Message, got, s.Conditions, state, message, annotated)
	}
}

func TestPodsWaitForAllAgentsAndForEachOther(t *testing.T) {
	c := newCluster(t)
	c.planet.Spec.MinPods = 2
	c.addPod("one", "n1", nil)
	c.apply("n1")
	c.expect(planetapi.Pending, "1 of 2", "-")
	c.addPod("two", "n2", nil)
	c.apply("n2")
	c.expect(planetapi.Pending, "agent on n1", "--")
	c.apply("n1")
	c.expect(planetapi.Active, "", "ab")
	c.addPod("late", "n1", nil)
	c.apply("n1")
	c.expect(planetapi.Pending, "agent on n2", "ab-")
	c.apply("n2")
	c.expect(planetapi.Active, "", "abc")
	if left := annotations(nil, c.pods); len(left) > 0 {
		t.Errorf("annotations without a Planet: %v", left)
	}
}

func TestOnlyItsOwnAgentMayReportAStartingPod(t *testing.T) {
	c := newCluster(t)
	p := c.addPod("new", "n1", nil)
	fromKubelet, early := p.Status.PodIPs, agent{Report: report.Report{Addresses: map[string][]string{"new": {p.Status.PodIPs[0].IP}}}}
	p.Status.PodIPs, c.agents["n2"] = nil, early
	if c.apply("n1", "n2"); len(c.planet.Status.Pods) > 0 {
		t.Fatalf("the agent of another node added %v", c.planet.Status.Pods)
	}
	c.agents["n1"] = early
	if c.apply("n1"); !c.planet.Status.Pods[0].InEffect {
		t.Fatalf("not shaped: %v", c.planet.Status.Pods)
	}
	c.expect(planetapi.Pending, "0 of 1", "-") // it may still be pulling its image
	p.Status.PodIPs = fromKubelet
	c.expect(planetapi.Active, "", "a")
}

func TestLocations(t *testing.T) {
	c := newCluster(t)
	c.addPod("any", "n1", nil)
	c.addPod("labelled", "n1", map[string]string{planetapi.LocationLabel: "a", "apps.kubernetes.io/pod-index": "1"})
	c.addPod("indexed", "n1", map[string]string{"batch.kubernetes.io/job-completion-index": "4"})
	c.addPod("finished", "n1", nil).Status.Phase = "Succeeded"
	c.apply("n1")
	c.expect(planetapi.Active, "", "cab-")
	c.pods[0].Metadata.DeletionTimestamp = c.now
	c.addPod("successor", "n1", nil)
	c.apply("n1")
	c.expect(planetapi.Active, "", "cab-c")
	c.pods[1].Metadata.Labels[planetapi.LocationLabel] = "b"
	c.expect(planetapi.Pending, "n1", "c-b-c")
	c.pods[1].Metadata.Labels[planetapi.LocationLabel] = "mars"
	c.expect(planetapi.Degraded, "pod labelled has the label planetmesh.io/location=mars", "c-b-c")
}

func TestPodsThatAreLeftOut(t *testing.T) {
	c := newCluster(t)
	c.addPod("host", "n1", nil).Spec.HostNetwork = true
	c.addPod("member", "n1", map[string]string{"app": "x"})
	c.apply("n1")
	c.expect(planetapi.Degraded, "pod host has hostNetwork", "-a")
	c.planet.Spec.PodSelector.MatchLabels = map[string]string{"app": "x"}
	c.apply("n1")
	c.expect(planetapi.Active, "", "-a")
	younger := c.planet
	younger.Metadata.Name = "q"
	if s := c.status(&younger, compile(&younger)); len(s.Pods) > 0 || !strings.Contains(s.Message, "pod member belongs to the older Planet p") {
		t.Errorf("second Planet: %+v", s)
	}
}

func TestStatusShowsAgentsThatFail(t *testing.T) {
	c := newCluster(t)
	c.addPod("one", "n1", nil)
	c.addPod("two", "n2", nil)
	c.apply("n1", "n2")
	delete(c.agents, "n2")
	c.expect(planetapi.Degraded, "node n2: the agent is not running, so traffic to its pods is unshaped", "ab")
	if got := c.planet.Status.InEffect; got != "1/2" {
		t.Errorf("in effect: %s", got)
	}
	c.addPod("new", "n1", nil)
	c.apply("n1")
	c.expect(planetapi.Degraded, "node n2", "ab-")
	c.agents["n2"] = agent{Report: report.Report{Started: c.now.UTC(), Time: c.now, Planets: c.agents["n1"].Planets}}
	c.expect(planetapi.Active, "an agent has restarted", "abc")
	c.agents["n1"].Planets["p"] = report.Planet{Revision: c.planet.Status.Revision, Overload: "cannot keep up"}
	c.expect(planetapi.Degraded, "cannot keep up", "abc")
	c.now = c.now.Add(report.Lifetime + 1)
	c.expect(planetapi.Degraded, "stopped reporting", "abc")
}

func TestTimeline(t *testing.T) {
	c := newCluster(t)
	c.planet.Spec.Duration, c.planet.Spec.Partitions = "10s", []planetapi.Partition{{At: "2s", For: "3s", Sites: []string{"a"}}}
	c.now = c.now.Add(time.Hour) // it starts with the first pod
	c.addPod("one", "n1", nil)
	c.apply("n1")
	for _, want := range []string{"0s 0", "2s 4", "2s 4", "5s 0", "5s 0"} {
		if c.update(); fmt.Sprint(c.planet.Status.Step, " ", c.planet.Status.PairsDown) != want {
			t.Errorf("step and pairs down: %+v, want %s", c.planet.Status, want)
		}
		c.now = c.now.Add(2 * time.Second)
	}
	c.expect(planetapi.Ended, "unshaped", "a")
	c.planet.Metadata.Generation++
	c.expect(planetapi.Pending, "n1", "a")
	c.apply("n1")
	c.expect(planetapi.Active, "", "a")
}

func TestWebhook(t *testing.T) {
	for spec, want := range map[string]string{
		`{"sites": [{"name": "a"}, {"name": "b"}]}`:                                                   `"uid":"7","allowed":true`,
		`{"sites": [{"name": "a"}, {"name": "b"}], "links": [{"from": "a", "to": "b", "burst": []}]}`: `"allowed":false,"status":{"message":"spec.links[0]: burst`,
		`{`: "want an AdmissionReview",
	} {
		w := httptest.NewRecorder()
		validate(w, httptest.NewRequest(http.MethodPost, "/", strings.NewReader(`{"request": {"uid": "7", "object": {"spec": `+spec+`}}}`)))
		if !strings.Contains(w.Body.String(), want) {
			t.Errorf("%s: %s, want %s", spec, w.Body, want)
		}
	}
}

func TestStartTimeKeepsTheTimelineAcrossGenerations(t *testing.T) {
	c := newCluster(t)
	spec, status := &c.planet.Spec, &c.planet.Status
	spec.MinPods, spec.StartTime = 2, time.Date(2200, 1, 1, 0, 0, 0, 0, time.UTC)
	c.addPod("one", "n1", nil)
	c.apply("n1")
	c.expect(planetapi.Pending, "1 of 2", "-")
	c.addPod("two", "n2", nil)
	c.apply("n1", "n2")
	c.expect(planetapi.Active, "", "ab")
	status.Interruptions = 1
	c.pods = c.pods[:1] // fewer than minPods
	for _, want := range []string{"0s", "0s", "9s"} {
		if spec.StartTime.Year() == 2200 {
			spec.StartTime = c.now.Add(time.Second)
		} else if c.now = c.now.Add(5 * time.Second); len(spec.Partitions) == 0 {
			spec.Partitions = []planetapi.Partition{{At: "9s", Sites: []string{"a"}}}
		}
		c.planet.Metadata.Generation++
		c.expect(planetapi.Pending, "agent on n1", "a")
		if !status.StartTime.Equal(spec.StartTime) || status.Step != want || status.InEffect != "1/1" || status.Interruptions != 1 {
			t.Fatalf("%+v, want step %s of the timeline from %v", status, want, spec.StartTime)
		}
		c.apply("n1")
		c.expect(planetapi.Active, "", "a")
	}
}

func TestCountersOutlivePodsAgentsAndTheTimeline(t *testing.T) {
	c := newCluster(t)
	c.planet.Spec.Duration = "10s"
	c.addPod("one", "n1", nil)
	c.addPod("two", "n2", nil)
	c.apply("n1", "n2")
	var want planetapi.Counters
	count := func() {
		want = planetapi.Counters{Packets: want.Packets + 100, Late: want.Late + 2, Dropped: want.Dropped + 1}
		c.agents["n2"] = agent{Report: report.Report{Counters: map[string]planetapi.Counters{"p": want}}}
	}
	expect := func(state planetapi.State) {
		t.Helper()
		if c.apply("n1"); c.planet.Status.State != state || len(c.planet.Status.Nodes) != 2 || c.planet.Status.Nodes[1].Counters != want {
			t.Fatalf("%+v, want %s with %+v on n2", c.planet.Status, state, want)
		}
	}
	c.pods = c.pods[:1]
	count()
	expect(planetapi.Active)
	delete(c.agents, "n2")
	expect(planetapi.Active)
	c.planet.Metadata.Generation++
	expect(planetapi.Active)
	c.now = c.now.Add(time.Minute)
	count()
	expect(planetapi.Ended)
}

func TestOnlyCountsWithoutDropsWaitForTheInterval(t *testing.T) {
	old := planetapi.Status{Nodes: []planetapi.Node{{Name: "n1"}}}
	for node, want := range map[planetapi.Node][2]bool{
		{Name: "n1"}: {false, false},
		{Name: "n1", Counters: planetapi.Counters{Packets: 9, Late: 1}}:    {false, true},
		{Name: "n1", Counters: planetapi.Counters{Packets: 9, Dropped: 1}}: {true, true},
		{Name: "n1", Problem: "down"}:                                      {true, true},
	} {
		next := planetapi.Status{Nodes: []planetapi.Node{node}}
		if got := [2]bool{needsWrite(old, next, report.Interval-1), needsWrite(old, next, report.Interval)}; got != want {
			t.Errorf("%+v is due within and after the interval: %v, want %v", node, got, want)
		}
	}
}

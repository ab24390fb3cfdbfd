package verify

import (
	"strings"
	"testing"
	"testing/synctest"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube/kubetest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
)

func TestAPodStartsOnEachNodeButNotInAPlan(t *testing.T) {
	for status, want := range map[string]string{
		`{"phase":"Succeeded"}`: "",
		`{"phase":"Pending","containerStatuses":[{"state":{"waiting":{"reason":"ContainerCreating"}}}]}`: "node b: the test pod does not start: its state is Pending ContainerCreating",
	} {
		synctest.Test(t, func(t *testing.T) {
			h := kubetest.NewPlane(t, "master01")
			h.OnOutput("kubectl * create *", "")
			h.OnOutput("kubectl * delete pods *", "")
			h.OnOutput("kubectl * get pods *", `{"items":[{"spec":{"nodeName":"a"},"status":{"phase":"Running"}},{"spec":{"nodeName":"b"},"status":`+status+`}]}`)
			inv, hosts, _ := kubetest.Planes(h)
			var steps phase.List
			steps.Add(phase.Verify, "master01", "test-pods", action.Check{Test: (&testPods{api: kube.NewClient(inv, hosts, ""), nodes: []string{"a", "b"}}).run})
			e := &phase.Executor{Hosts: hosts}
			if _, err := e.Plan(t.Context(), steps); err != nil || kubetest.Calls(h, "") > 0 {
				t.Fatalf("a plan ran %q, %v", h.Calls(), err)
			}
			_, err := e.Apply(t.Context(), steps)
			if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
				t.Errorf("got %v, want %q", err, want)
			}
			if kubetest.Calls(h, " create ") != 1 || kubetest.Calls(h, " delete pods ") != 1 {
				t.Errorf("ran %q", h.Calls())
			}
		})
	}
}

package kube_test

import (
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube/kubetest"
)

func TestRolloutDoesNotWaitForALentNode(t *testing.T) {
	const ready = `"status": {"conditions": [{"type": "Ready", "status": "True"}]}`
	for runsOn, want := range map[string]kube.Rollout{"own": {Updated: 2, Down: 1}, "lent": {Updated: 2, Starting: 1}} {
		h := kubetest.NewPlane(t, "master01")
		h.OnOutput("kubectl * get daemonset *", `{"status": {"desiredNumberScheduled": 2, "updatedNumberScheduled": 2, "numberUnavailable": 1}}`)
		h.OnOutput("kubectl * get nodes *", `{"items": [{"metadata": {"name": "own"}, `+ready+`},
			{"metadata": {"name": "lent", "labels": {"planetmesh/lent": "true"}}, `+ready+`}]}`)
		h.OnOutput("kubectl * get pods *", `{"items": [{"spec": {"nodeName": "`+runsOn+`"}, `+ready+`}]}`)
		if got, err := kube.NewClient(kubetest.Planes(h)).Rollout(t.Context(), "kube-proxy"); got != want || err != nil {
			t.Errorf("only the pod on %s is ready: %+v (%v), want %+v", runsOn, got, err, want)
		}
	}
}

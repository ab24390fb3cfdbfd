package steps

import (
	"context"
	"encoding/json"
	"errors"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube/kubetest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host/hosttest"
)

// Control planes that join later take their configuration from kubeadm's ConfigMap.
func TestRecordOfTheClusterFollowsTheDecisions(t *testing.T) {
	in := newInput(t, nil)
	b, err := NewBuilder(in)
	if err != nil {
		t.Fatal(err)
	}
	b.cluster.CertSANs = []string{"api.planet", "new.example.org"}
	f := kubetest.NewPlane(t, "master01")
	b.api = kube.NewClient(kubetest.Planes(f))
	record := b.KubeadmConfig()
	now := "apiVersion: kubeadm.k8s.io/v1beta4\nkind: ClusterConfiguration\napiServer:\n  certSANs: [api.planet, mine.example.org]\n  extraArgs: [{name: v, value: \"4\"}]\n"
	f.On("kubectl * get configmap kubeadm-config *", func(context.Context, hosttest.Call) hosttest.Result { return hosttest.Result{Stdout: now} })
	f.On("kubectl * apply --server-side *", func(_ context.Context, c hosttest.Call) hosttest.Result {
		var o struct{ Data map[string]string }
		err := json.Unmarshal([]byte(c.Stdin), &o)
		now = o.Data["ClusterConfiguration"]
		return hosttest.Result{Err: err}
	})
	changes, err := record.Observe(t.Context(), f)
	if err != nil || len(changes) != 3 || !strings.Contains(changes[0].String(), "+new.example.org") {
		t.Fatalf("%v, %v", changes, err)
	}
	if err := errors.Join(record.Apply(kubetest.WithIntent(t), f, nil), record.Verify(t.Context(), f)); err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"mine.example.org", "new.example.org", "name: v", "heartbeat-interval"} {
		if !strings.Contains(now, want) {
			t.Errorf("no %q in\n%s", want, now)
		}
	}
}

// A worker's join fails if the API is down while it looks for its Node.
func TestRestartsOfEtcdAndAPIServersAreExclusive(t *testing.T) {
	all, err := All(newInput(t, nil))
	if err != nil {
		t.Fatal(err)
	}
	for _, s := range all {
		if want := strings.HasSuffix(s.ID, "/etcd-timers") || strings.HasSuffix(s.ID, "/options-kube-apiserver"); s.Exclusive != want {
			t.Errorf("%s: Exclusive is %v", s.ID, s.Exclusive)
		}
	}
}

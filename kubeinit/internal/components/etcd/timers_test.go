package etcd

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube/kubetest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host/hosttest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
)

func timers(f *hosttest.Fake) *etcdTimers {
	in := kube.NewClient(kubetest.Planes(f))
	return &etcdTimers{api: in, entry: nil, flags: map[string]string{"heartbeat-interval": "250", "election-timeout": "2500"}}
}

func TestTimersOfEtcdAreThoseDecidedNow(t *testing.T) {
	f := kubetest.NewPlane(t, "master01")
	if err := f.WriteFile(t.Context(), manifestFile, []byte(kubetest.EtcdManifest), 0o600); err != nil {
		t.Fatal(err)
	}
	got, err := timers(f).Observe(t.Context(), f)
	want := []phase.Change{{What: "etcd election-timeout", From: "1000", To: "2500"}, {What: "etcd heartbeat-interval", From: "100", To: "250"}}
	if diff := cmp.Diff(want, got); err != nil || diff != "" {
		t.Fatalf("%v, -want +got:\n%s", err, diff)
	}
	text, _, err := timers(f).amended(kubetest.EtcdManifest)
	if err != nil || text != strings.NewReplacer("timeout=1000", "timeout=2500", "interval=100", "interval=250").Replace(kubetest.EtcdManifest) {
		t.Errorf("%v, manifest:\n%s", err, text)
	}
	if again, changes, err := timers(f).amended(text); err != nil || len(changes) > 0 || again != text {
		t.Errorf("a second time: %v, %v", changes, err)
	}
	bare := strings.Replace(kubetest.EtcdManifest, "    - --heartbeat-interval=100\n", "", 1)
	if text, changes, err := timers(f).amended(bare); err != nil || len(changes) != 2 || !strings.Contains(text, "    - etcd\n    - --heartbeat-interval=250\n") {
		t.Errorf("without the flag: %v, %v\n%s", changes, err, text)
	}
	if _, _, err := timers(f).amended("kind: Pod"); err == nil {
		t.Error("a manifest of others is changed")
	}
}

// A member that restarts while another is away ends the quorum.
func TestTimersWaitForAHealthyEtcd(t *testing.T) {
	f := kubetest.NewPlane(t, "master01")
	if err := f.WriteFile(t.Context(), manifestFile, []byte(kubetest.EtcdManifest), 0o600); err != nil {
		t.Fatal(err)
	}
	f.On("kubectl * endpoint health --cluster", kubetest.Exits(1, "master02 is unhealthy"))
	err := timers(f).Apply(kubetest.WithIntent(t), f, func(string) {})
	if err == nil || !strings.Contains(err.Error(), "etcd is not healthy") {
		t.Errorf("got %v", err)
	}
	if text, err := f.ReadFile(t.Context(), manifestFile); err != nil || string(text) != kubetest.EtcdManifest {
		t.Errorf("%v, the manifest is another:\n%s", err, text)
	}
}

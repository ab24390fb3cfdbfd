package steps

import (
	"fmt"
	"path"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host/hosttest"
)

func TestOnlyLostManifestsAreWrittenAgain(t *testing.T) {
	const joined, others = "admin.conf kubelet.conf ", "manifests/kube-apiserver.yaml manifests/kube-controller-manager.yaml manifests/kube-scheduler.yaml "
	for files, want := range map[string]string{
		"":                                      "[] <nil>",
		joined + others + "manifests/etcd.yaml": "[] <nil>",
		joined + others + "kubeinit-etcd.yaml":  "[] <nil>",
		joined + others + "../../var/lib/etcd/member/wal/0.wal": "manifest of etcd",
		joined + others:                "neither a manifest nor data",
		joined + "manifests/etcd.yaml": "manifest of kube-scheduler",
	} {
		h := hosttest.NewFake("master02")
		for file := range strings.FieldsSeq(files) {
			if err := h.WriteFile(t.Context(), path.Join("/etc/kubernetes", file), nil, 0o600); err != nil {
				t.Fatal(err)
			}
		}
		if got := fmt.Sprint((&manifests{}).Observe(t.Context(), h)); !strings.Contains(got, want) {
			t.Errorf("with %s: %s; want %s", files, got, want)
		}
	}
}

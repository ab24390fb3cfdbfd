package upgrade

import (
	"errors"
	"io/fs"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/steps"
)

func TestVerifySaysWhyAControlPlaneIsNotUpgraded(t *testing.T) {
	in, _ := newUpgrade(t)
	b, err := steps.NewBuilder(in)
	if err != nil {
		t.Fatal(err)
	}
	p := &planeUpgrade{cluster: b.Cluster(), node: in.Inventory.Host("master01")}
	h := in.Hosts["master01"]

	const want = "master01 still runs v1.34.3"
	if err := p.Verify(t.Context(), h); err == nil || err.Error() != want {
		t.Errorf("with old manifests: %v, want %s", err, want)
	}

	if err := h.Remove(t.Context(), "/etc/kubernetes/manifests/kube-apiserver.yaml"); err != nil {
		t.Fatal(err)
	}
	if err := p.Verify(t.Context(), h); !errors.Is(err, fs.ErrNotExist) || strings.Contains(err.Error(), "still runs") {
		t.Errorf("without a manifest: %v, want the error of reading the manifest, and no version", err)
	}
}

package cluster

import (
	"slices"
	"testing"

	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/testbed/planetapi"
	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
	"github.com/planetmesh/planetmesh/testbed/sidecar"
)

func TestOnlyPodsThatWaitForTheKubeletAreRefreshed(t *testing.T) {
	pod := func(name string, state kubeobj.ContainerState, site string) (p kubeobj.Pod) {
		p.Metadata = kubeobj.Metadata{Name: name, Annotations: map[string]string{manifest.PeersAnnotation: "peers", planetapi.InEffect: site}}
		p.Spec.InitContainers = []kubeobj.Container{{Args: []string{sidecar.LocationFile}}}
		p.Status.InitContainerStatuses = []kubeobj.ContainerStatus{{Name: manifest.WaitContainer, State: state}}
		return p
	}
	running := kubeobj.ContainerState{Running: &struct{}{}}
	var r refresher
	r.observe([]kubeobj.Pod{pod("stale", running, "a"), pod("unshaped", running, ""), pod("started", kubeobj.ContainerState{}, "a")})
	if !slices.Equal(r.waiting, []string{"stale"}) {
		t.Errorf("got %v", r.waiting)
	}
}

package upgrade

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
)

// podList is what the API, or a kubelet, says of pods.
type podList struct{ Items []kubeobj.Pod }

func listPods(ctx context.Context, a *kube.Client, args ...string) ([]kubeobj.Pod, error) {
	text, err := a.Kubectl(ctx, args...)
	if err != nil {
		return nil, err
	}
	var list podList
	if err := json.Unmarshal([]byte(text), &list); err != nil {
		return nil, fmt.Errorf("list of pods: %w", err)
	}
	return list.Items, nil
}

// staticPodsReady checks that the control-plane pods of a node are ready under the node's running kubelet.
//
// A kubelet of another version restarts these static pods, seconds after its node has become ready. The reason is that
// the UID of a static pod is a hash of the kubelet's own structures (applyDefaults in pkg/kubelet/config/common.go of
// Kubernetes). Until that restart, the API still shows the old pods as ready.
//
// staticPodsReady therefore asks the kubelet for the UIDs of the pods that it wants to run. For each UID, the API must
// have a ready mirror pod, which is the API's copy of a static pod and names that UID in an annotation.
func staticPodsReady(ctx context.Context, a *kube.Client, node string) error {
	wanted, err := listPods(ctx, a, "get", "--raw", "/api/v1/nodes/"+node+"/proxy/pods")
	if err != nil {
		return err
	}
	wanted = slices.DeleteFunc(wanted, func(p kubeobj.Pod) bool {
		return p.Metadata.Labels["tier"] != "control-plane" || p.Metadata.Annotations["kubernetes.io/config.source"] != "file"
	})
	if len(wanted) == 0 {
		return fmt.Errorf("the kubelet of %s reports no control-plane pod", node)
	}
	mirrors, err := listPods(ctx, a, "get", "pods", "-n", "kube-system", "-l", "tier=control-plane", "-o", "json")
	if err != nil {
		return err
	}
	for _, w := range wanted {
		isReadyMirror := func(m kubeobj.Pod) bool {
			return m.Metadata.Annotations["kubernetes.io/config.mirror"] == w.Metadata.UID && m.Status.Conditions.Ready()
		}
		if !slices.ContainsFunc(mirrors, isReadyMirror) {
			return cli.Hint(fmt.Errorf("pod %s is not ready", w.Metadata.Name), "on "+node+": journalctl -u kubelet")
		}
	}
	return nil
}

// probeService is a temporary Service that shows whether a controller manager works. The Service selects no pod, but the
// controller still creates an empty EndpointSlice for it (the placeholder in reconciler.go of k8s.io/endpointslice).
const probeService = "kubeinit-upgrade"

// waitEndpointController waits until a controller manager maintains the endpoints of Services. It creates probeService,
// waits for the EndpointSlice of that Service, and deletes the Service again.
//
// A drain must wait for this. After the leading controller manager has stopped, the endpoints stay as they are until its
// lease of 15 s has expired and the next leader has synced. A pod that is evicted in this time still gets its share of
// requests.
func waitEndpointController(ctx context.Context, a *kube.Client) error {
	var uid string // of probeService, once it is created
	err := kube.Poll(ctx, kube.ReadyTimeout, func() (err error) {
		if uid == "" {
			if uid, err = newProbeService(ctx, a); err != nil {
				return err
			}
		}
		owners, err := a.Kubectl(ctx, "get", "endpointslices", "-n", "kube-system", "-l", "kubernetes.io/service-name="+probeService,
			"-o", "jsonpath={.items[*].metadata.ownerReferences[*].uid}")
		if err == nil && !slices.Contains(strings.Fields(owners), uid) {
			err = cli.Hint(errors.New("no controller manager maintains the endpoints of Services"),
				"kubectl -n kube-system logs -l component=kube-controller-manager")
		}
		return err
	})
	return errors.Join(err, removeProbeService(ctx, a))
}

// newProbeService creates probeService and returns its UID. A Service from an interrupted run is deleted first, because
// its EndpointSlice would not prove that a controller manager works now.
func newProbeService(ctx context.Context, a *kube.Client) (string, error) {
	if err := removeProbeService(ctx, a); err != nil {
		return "", err
	}
	return a.Kubectl(ctx, "create", "service", "clusterip", probeService, "-n", "kube-system", "--clusterip", "None", "-o", "jsonpath={.metadata.uid}")
}

func removeProbeService(ctx context.Context, a *kube.Client) error {
	_, err := a.Kubectl(ctx, "delete", "service", probeService, "-n", "kube-system", "--ignore-not-found")
	return err
}

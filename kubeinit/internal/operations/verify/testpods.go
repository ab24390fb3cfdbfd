package verify

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
)

// testPodLabel marks the test pods. Its value tells one run from another.
const testPodLabel = "kubeinit/test-pod"

// testPods starts a pod on each node, because only a pod shows that the container runtime and the CNI plug-ins work.
// The pods run "/pause -v" and exit, as kubeadm's own test before an upgrade does. Every node has the pause image.
type testPods struct {
	api   *kube.Client
	image string
	nodes []string
}

// run creates the test pods, waits until each has run, and deletes them. It does nothing in a plan, which must not write
// to the API.
func (p *testPods) run(ctx context.Context, _ host.Host) (err error) {
	if !phase.Applying(ctx) {
		return nil
	}
	id := strings.ToLower(rand.Text()[:8])
	defer func() { // The selector has no value, so it also matches the pods that a killed run has left.
		cleanupCtx := context.WithoutCancel(ctx)
		_, deleteErr := p.api.Kubectl(cleanupCtx, "delete", "pods", "-n", "kube-system", "-l", testPodLabel, "--force", "--wait=false")
		err = errors.Join(err, deleteErr)
	}()
	if _, err := p.api.Run(ctx, func() host.Command {
		c := kube.Kubectl("create", "--validate=false", "-f", "-")
		c.Stdin = bytes.NewReader(p.objects(id))
		return c
	}); err != nil {
		return fmt.Errorf("create the test pods: %w", err)
	}
	return kube.Poll(ctx, checkTimeout, func() error {
		pods, err := kube.List[kubeobj.Pod](ctx, p.api, "pods", "-n", "kube-system", "-l", testPodLabel+"="+id)
		if err != nil {
			return err
		}
		var errs []error
		for _, node := range p.nodes {
			if state := whyNotRun(node, pods); state != "" {
				errs = append(errs, cli.Hint(fmt.Errorf("node %s: the test pod does not start: %s", node, state),
					"kubectl -n kube-system get events --field-selector type=Warning; on "+node+": ls /opt/cni/bin; journalctl -u kubelet"))
			}
		}
		if len(errs) == 0 {
			return nil
		}
		// Progress restarts the timeout of Poll whenever more pods have run than ever before.
		return kube.Progress(len(p.nodes)-len(errs), errors.Join(errs...))
	})
}

// objects returns the JSON list of the test pods, labelled with the ID of this run.
func (p *testPods) objects(id string) []byte {
	var pods []any
	for _, node := range p.nodes {
		pods = append(pods, map[string]any{
			"apiVersion": "v1", "kind": "Pod",
			"metadata": map[string]any{"generateName": "kubeinit-test-", "namespace": "kube-system", "labels": map[string]string{testPodLabel: id}},
			"spec": map[string]any{
				"nodeName": node, "restartPolicy": "Never", "automountServiceAccountToken": false,
				"tolerations": []any{map[string]string{"operator": "Exists"}},
				"containers":  []any{map[string]any{"name": "pause", "image": p.image, "command": []string{"/pause", "-v"}}},
			},
		})
	}
	return kube.JSON(map[string]any{"apiVersion": "v1", "kind": "List", "items": pods})
}

// whyNotRun says why the test pod of a node has not run, and returns "" if the pod has run. A pod that a full node has
// refused (OutOfpods) counts as a success, because that node evidently starts pods.
func whyNotRun(node string, pods []kubeobj.Pod) string {
	at := slices.IndexFunc(pods, func(p kubeobj.Pod) bool { return p.Spec.NodeName == node })
	if at < 0 {
		return "it was deleted"
	}
	s := pods[at].Status
	if s.Phase == "Running" || s.Phase == "Succeeded" || s.Reason == "OutOfpods" {
		return ""
	}
	words := []string{s.Phase, s.Reason, s.Message}
	for _, c := range s.ContainerStatuses {
		if w := c.State.Waiting; w != nil {
			words = append(words, w.Reason, w.Message)
		}
	}
	return "its state is " + strings.Join(strings.Fields(strings.Join(words, " ")), " ")
}

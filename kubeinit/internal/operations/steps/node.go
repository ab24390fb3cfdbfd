package steps

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/kubeadm"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// managedAnnotation lists the labels (KEY) and taints (KEY:EFFECT) of a Node that came from the
// inventory. Only those are removed when the inventory drops them.
const managedAnnotation = "kubeinit/managed"

// nodeObject gives a Node the labels, taints and pod ranges of the inventory. A kubelet sets
// labels and taints only when it registers. Server-side apply cannot be used: the list of taints is
// atomic, and controllers add their own.
type nodeObject struct {
	api    *kube.Client
	name   string
	labels map[string]string
	taints []kubeobj.Taint
	ranges []string
}

var controlPlaneTaint = kubeobj.Taint{Key: kubeadm.ControlPlaneTaint, Effect: "NoSchedule"}

func (b *Builder) nodeObject(h *inventory.Host) *nodeObject {
	d := b.in.Decisions
	n := &nodeObject{api: b.api, name: h.Name, labels: map[string]string{}}
	maps.Copy(n.labels, d.Labels[h.Name])
	if h.Is(inventory.ControlPlane) {
		n.labels[kubeadm.ControlPlaneTaint] = ""
		if !h.Is(inventory.Worker) {
			n.taints = append(n.taints, controlPlaneTaint)
		}
	}
	for _, t := range h.Taints {
		n.taints = append(n.taints, kubeobj.Taint{Key: t.Key, Value: t.Value, Effect: t.Effect})
	}
	// The controller manager allocates no ranges. flannel and others read them; our network does not.
	if r := d.NodeRanges[h.Name]; r.IsValid() {
		n.ranges = []string{r.String()}
		if d.Second != nil {
			n.ranges = append(n.ranges, d.Second.NodeRanges[h.Name].String())
		}
	}
	return n
}

// String is the title of the step.
func (n *nodeObject) String() string { return "labels, taints and pod range of node " + n.name }

func taintID(t kubeobj.Taint) string { return t.Key + ":" + t.Effect }

// patch returns the merge patch for a Node, and its differences in kubectl's notation.
func (n *nodeObject) patch(is *kubeobj.Node) (patch []byte, diffs []string) {
	before := strings.Fields(is.Metadata.Annotations[managedAnnotation])
	managed := slices.Sorted(maps.Keys(n.labels))
	labels := map[string]any{}
	for _, key := range managed {
		if value, has := is.Metadata.Labels[key]; !has || value != n.labels[key] {
			labels[key] = n.labels[key]
			diffs = append(diffs, "label "+key+"="+n.labels[key])
		}
	}
	for _, key := range before {
		if _, has := is.Metadata.Labels[key]; has && !slices.Contains(managed, key) {
			labels[key] = nil // In a merge patch, null deletes the label.
			diffs = append(diffs, "label "+key+"-")
		}
	}
	labelDiffs := len(diffs)
	taints := slices.Clone(is.Spec.Taints)
	for _, t := range n.taints {
		managed = append(managed, taintID(t))
		if !slices.ContainsFunc(taints, func(o kubeobj.Taint) bool { return taintID(o) == taintID(t) && o.Value == t.Value }) {
			taints = slices.DeleteFunc(taints, func(o kubeobj.Taint) bool { return taintID(o) == taintID(t) })
			taints = append(taints, t)
			diff := "taint " + t.Key + "=" + t.Value + ":" + t.Effect
			if t.Effect == "NoExecute" {
				diff += " (EVICTS the pods that do not tolerate it, with their emptyDir volumes)"
			}
			diffs = append(diffs, diff)
		}
	}
	taints = slices.DeleteFunc(taints, func(t kubeobj.Taint) bool {
		id := taintID(t)
		wasManaged := slices.Contains(before, id) || id == taintID(controlPlaneTaint)
		dropped := wasManaged && !slices.Contains(managed, id)
		if dropped {
			diffs = append(diffs, "taint "+id+"-")
		}
		return dropped
	})
	metadata := map[string]any{"labels": labels, "annotations": map[string]string{managedAnnotation: strings.Join(managed, " ")}}
	spec := map[string]any{}
	taintsDiffer := len(diffs) > labelDiffs
	if taintsDiffer {
		// The patch replaces the whole list. With resourceVersion, the API refuses the patch if the Node has changed meanwhile.
		spec["taints"] = taints
		metadata["resourceVersion"] = is.Metadata.ResourceVersion
	}
	if is.Spec.PodCIDR == "" && len(n.ranges) > 0 { // Kubernetes does not allow changing a range that is set.
		spec["podCIDR"] = n.ranges[0]
		spec["podCIDRs"] = n.ranges
		diffs = append(diffs, "podCIDR "+strings.Join(n.ranges, " "))
	}
	if len(diffs) == 0 && !slices.Equal(before, managed) {
		diffs = append(diffs, "annotation "+managedAnnotation)
	}
	return kube.JSON(map[string]any{"metadata": metadata, "spec": spec}), diffs
}

// Observe compares the Node.
func (n *nodeObject) Observe(ctx context.Context, _ host.Host) ([]phase.Change, error) {
	is, err := kube.Get[kubeobj.Node](ctx, n.api, "node", n.name)
	if err != nil && !errors.Is(err, kube.ErrNoCluster) {
		return nil, err
	}
	neverPatched := is != nil && is.Metadata.Annotations[managedAnnotation] == "" && is.Spec.PodCIDR == ""
	if is == nil || neverPatched {
		// The change has no details, so that a plan from before the join still matches after the join.
		return []phase.Change{{What: n.String()}}, nil
	}
	if _, diffs := n.patch(is); len(diffs) > 0 {
		return []phase.Change{{What: n.String(), To: strings.Join(diffs, ", ")}}, nil
	}
	return nil, nil
}

// patchTries limits retries after another client wrote the Node.
const patchTries = 5

// Apply patches the Node.
func (n *nodeObject) Apply(ctx context.Context, _ host.Host, _ func(string)) error {
	for try := 1; ; try++ {
		is, err := kube.Get[kubeobj.Node](ctx, n.api, "node", n.name)
		if is == nil {
			return errors.Join(fmt.Errorf("cannot read the Node %s", n.name), err)
		}
		patch, _ := n.patch(is)
		_, err = n.api.Kubectl(ctx, "patch", "node", n.name, "--type", "merge", "-p", string(patch))
		if err == nil || try == patchTries || !errors.Is(err, kubeobj.ErrConflict) {
			return err
		}
	}
}

// Verify does nothing: the API has accepted the patch.
func (*nodeObject) Verify(context.Context, host.Host) error { return nil }

// Undo does nothing: the Node is removed with its host.
func (*nodeObject) Undo(context.Context, host.Host) error { return nil }

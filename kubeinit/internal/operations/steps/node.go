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
	ranges []string // the node's pod ranges, one for each address family
}

// controlPlaneTaint keeps ordinary pods off a control plane that is not also a worker.
var controlPlaneTaint = kubeobj.Taint{Key: kubeadm.ControlPlaneTaint, Effect: "NoSchedule"}

// nodeObject returns the action that updates the Node object of a host.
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
	// The controller manager allocates no pod ranges. flannel and other CNIs read them from the Node; kubeinit's network does not.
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

// taintID returns KEY:EFFECT, which identifies a taint on a Node.
func taintID(t kubeobj.Taint) string { return t.Key + ":" + t.Effect }

// patch returns the merge patch that brings a Node from its current state to the wanted state, and the differences in
// kubectl's notation. Without differences, the Node needs no patch.
func (n *nodeObject) patch(current *kubeobj.Node) (patch []byte, diffs []string) {
	// wasManaged lists the labels and taints that an earlier run has set, and managed lists those that this run wants.
	wasManaged := strings.Fields(current.Metadata.Annotations[managedAnnotation])
	managed := slices.Sorted(maps.Keys(n.labels))
	for _, t := range n.taints {
		managed = append(managed, taintID(t))
	}
	labels, labelDiffs := n.patchLabels(current, wasManaged)
	taints, taintDiffs := n.patchTaints(current, wasManaged, managed)
	diffs = append(labelDiffs, taintDiffs...)

	metadata := map[string]any{"labels": labels, "annotations": map[string]string{managedAnnotation: strings.Join(managed, " ")}}
	spec := map[string]any{}
	if len(taintDiffs) > 0 {
		// The patch replaces the whole list. With resourceVersion, the API refuses the patch if the Node has changed meanwhile.
		spec["taints"] = taints
		metadata["resourceVersion"] = current.Metadata.ResourceVersion
	}
	if current.Spec.PodCIDR == "" && len(n.ranges) > 0 { // Kubernetes does not allow changing a range that is set.
		spec["podCIDR"] = n.ranges[0]
		spec["podCIDRs"] = n.ranges
		diffs = append(diffs, "podCIDR "+strings.Join(n.ranges, " "))
	}
	if len(diffs) == 0 && !slices.Equal(wasManaged, managed) {
		diffs = append(diffs, "annotation "+managedAnnotation)
	}
	return kube.JSON(map[string]any{"metadata": metadata, "spec": spec}), diffs
}

// patchLabels returns the labels that the merge patch must set or delete, and their differences. wasManaged has the entries
// of the Node's managedAnnotation.
func (n *nodeObject) patchLabels(current *kubeobj.Node, wasManaged []string) (labels map[string]any, diffs []string) {
	wanted := slices.Sorted(maps.Keys(n.labels))
	labels = map[string]any{}
	for _, key := range wanted {
		if value, has := current.Metadata.Labels[key]; !has || value != n.labels[key] {
			labels[key] = n.labels[key]
			diffs = append(diffs, "label "+key+"="+n.labels[key])
		}
	}
	for _, key := range wasManaged {
		if _, has := current.Metadata.Labels[key]; has && !slices.Contains(wanted, key) {
			labels[key] = nil // In a merge patch, null deletes the label.
			diffs = append(diffs, "label "+key+"-")
		}
	}
	return labels, diffs
}

// patchTaints returns the whole list of taints that the Node must have, and its differences. The list keeps the taints that
// others have set. wasManaged and managed are the current and the new entries of managedAnnotation.
func (n *nodeObject) patchTaints(current *kubeobj.Node, wasManaged, managed []string) (taints []kubeobj.Taint, diffs []string) {
	taints = slices.Clone(current.Spec.Taints)
	for _, t := range n.taints {
		present := slices.ContainsFunc(taints, func(o kubeobj.Taint) bool { return taintID(o) == taintID(t) && o.Value == t.Value })
		if present {
			continue
		}
		taints = slices.DeleteFunc(taints, func(o kubeobj.Taint) bool { return taintID(o) == taintID(t) }) // with another value
		taints = append(taints, t)
		diff := "taint " + t.Key + "=" + t.Value + ":" + t.Effect
		if t.Effect == "NoExecute" {
			diff += " (EVICTS the pods that do not tolerate it, with their emptyDir volumes)"
		}
		diffs = append(diffs, diff)
	}
	// An unwanted taint is removed if an earlier run has set it. The control-plane taint may come from kubeadm instead, and
	// is also removed, so that a control plane can become a worker too.
	taints = slices.DeleteFunc(taints, func(t kubeobj.Taint) bool {
		id := taintID(t)
		removable := slices.Contains(wasManaged, id) || id == taintID(controlPlaneTaint)
		dropped := removable && !slices.Contains(managed, id)
		if dropped {
			diffs = append(diffs, "taint "+id+"-")
		}
		return dropped
	})
	return taints, diffs
}

// Observe reports how the Node differs from the inventory.
func (n *nodeObject) Observe(ctx context.Context, _ host.Host) ([]phase.Change, error) {
	current, err := kube.Get[kubeobj.Node](ctx, n.api, "node", n.name)
	if err != nil && !errors.Is(err, kube.ErrNoCluster) {
		return nil, err
	}
	neverPatched := current != nil && current.Metadata.Annotations[managedAnnotation] == "" && current.Spec.PodCIDR == ""
	if current == nil || neverPatched {
		// The change has no details, so that a plan from before the join still matches after the join.
		return []phase.Change{{What: n.String()}}, nil
	}
	if _, diffs := n.patch(current); len(diffs) > 0 {
		return []phase.Change{{What: n.String(), To: strings.Join(diffs, ", ")}}, nil
	}
	return nil, nil
}

// patchTries limits retries after another client wrote the Node.
const patchTries = 5

// Apply patches the Node.
func (n *nodeObject) Apply(ctx context.Context, _ host.Host, _ func(string)) error {
	for try := 1; ; try++ {
		current, err := kube.Get[kubeobj.Node](ctx, n.api, "node", n.name)
		if current == nil {
			return errors.Join(fmt.Errorf("cannot read the Node %s", n.name), err)
		}
		patch, _ := n.patch(current)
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

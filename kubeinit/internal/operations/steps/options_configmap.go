package steps

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"strings"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/kubeadm"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
)

// configMap is the action that applies the inventory's options to one key of a ConfigMap in kube-system.
type configMap struct {
	api       *kube.Client
	name, key string
	// amend takes the current value of the key, and returns the wanted value and the differences.
	amend func([]byte) ([]byte, []kubeadm.Difference, error)
	// daemons names the DaemonSet whose pods read the ConfigMap when they start. It is empty if there is none.
	daemons string
}

// String is the title of the step.
func (c *configMap) String() string { return "ConfigMap " + c.name }

// amended reads the key from the cluster, and returns its wanted value and the differences.
func (c *configMap) amended(ctx context.Context) ([]byte, []kubeadm.Difference, error) {
	text, err := c.api.Kubectl(ctx, "-n", "kube-system", "get", "configmap", c.name, "-o", "jsonpath={.data."+strings.ReplaceAll(c.key, ".", `\.`)+"}")
	if err != nil {
		return nil, nil, err
	}
	return c.amend([]byte(text))
}

// Observe compares the ConfigMap with the inventory. If there is no cluster yet, kubeadm init will write the right values.
// If an administrator has removed the ConfigMap or its DaemonSet, there is nothing to change.
func (c *configMap) Observe(ctx context.Context, _ host.Host) ([]phase.Change, error) {
	_, diffs, err := c.amended(ctx)
	switch {
	case errors.Is(err, kube.ErrNoCluster):
		return nil, nil
	case err != nil && c.api.Removed(ctx, "configmap/"+c.name):
		return nil, nil
	case len(diffs) > 0 && c.daemons != "" && c.api.Removed(ctx, "daemonset/"+c.daemons):
		return nil, nil
	}
	return changesOf(diffs), err
}

// Apply updates the ConfigMap, and an annotation that triggers a rolling restart of its
// DaemonSet.
func (c *configMap) Apply(ctx context.Context, _ host.Host, _ func(string)) error {
	if err := requireJournal(ctx); err != nil {
		return err
	}
	text, _, err := c.amended(ctx)
	if err != nil {
		return err
	}
	objects := [][]byte{kube.JSON(map[string]any{
		"apiVersion": "v1", "kind": "ConfigMap",
		"metadata": map[string]any{"name": c.name, "namespace": "kube-system"},
		"data":     map[string]any{c.key: string(text)},
	})}
	// The annotation is a hash of the configuration. A new hash changes the pod template, which replaces the pods.
	if c.daemons != "" {
		mark := map[string]any{"planetmesh.io/config": fmt.Sprintf("%.16x", sha256.Sum256(text))}
		objects = append(objects, kube.JSON(map[string]any{
			"apiVersion": "apps/v1", "kind": "DaemonSet",
			"metadata": map[string]any{"name": c.daemons, "namespace": "kube-system"},
			"spec":     map[string]any{"template": map[string]any{"metadata": map[string]any{"annotations": mark}}},
		}))
	}
	if err := c.api.Apply(ctx, bytes.Join(objects, []byte("\n---\n"))); err != nil || c.daemons == "" {
		return err
	}
	return c.api.WaitRollout(ctx, c.daemons)
}

// Verify observes again.
func (c *configMap) Verify(ctx context.Context, h host.Host) error { return action.Verify(ctx, h, c) }

// Undo does nothing: the change is removed with the cluster.
func (*configMap) Undo(context.Context, host.Host) error { return nil }

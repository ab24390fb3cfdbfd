package lent

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
)

// recreated reports whether a deleted pod would come back at once: the pod of a DaemonSet, or a static pod, which its Node owns.
func recreated(p kubeobj.Pod) bool {
	return slices.ContainsFunc(p.Metadata.OwnerReferences, func(o kubeobj.OwnerReference) bool { return o.Kind == "DaemonSet" || o.Kind == "Node" })
}

func podsOn(ctx context.Context, api *kube.Client, node string) ([]kubeobj.Pod, error) {
	return kube.List[kubeobj.Pod](ctx, api, "pods", "--all-namespaces", "--field-selector", "spec.nodeName="+node)
}

// deletePods deletes pods without waiting for them. options are further flags of kubectl delete.
func deletePods(ctx context.Context, api *kube.Client, pods []kubeobj.Pod, options ...string) error {
	byNamespace := map[string][]string{}
	for _, p := range pods {
		byNamespace[p.Metadata.Namespace] = append(byNamespace[p.Metadata.Namespace], p.Metadata.Name)
	}
	for namespace, names := range byNamespace {
		args := slices.Concat([]string{"delete", "pods", "-n", namespace, "--ignore-not-found", "--wait=false"}, options, names)
		if _, err := api.Kubectl(ctx, args...); err != nil {
			return err
		}
	}
	return nil
}

// drainWait is how long pods have to terminate.
const drainWait = 2 * time.Minute

// Drain deletes the pods of a cordoned node, except static pods and the pods of DaemonSets, and waits until they have
// terminated or drainWait has passed. A kubelet has the rights for this; kubectl drain needs more rights.
// Drain ignores PodDisruptionBudgets, so that a tenant cannot keep the owner from getting the server back.
func Drain(ctx context.Context, api *kube.Client, node string, log func(string)) error {
	pods, err := podsOn(ctx, api, node)
	pods = slices.DeleteFunc(pods, recreated)
	if err != nil || len(pods) == 0 {
		return err
	}
	log(fmt.Sprintf("stopping %d pods", len(pods)))
	if err := deletePods(ctx, api, pods); err != nil {
		return err
	}
	if err := kube.Poll(ctx, drainWait, func() error {
		pods, err := podsOn(ctx, api, node)
		pods = slices.DeleteFunc(pods, recreated)
		if len(pods) > 0 {
			return fmt.Errorf("%d pods have not terminated", len(pods))
		}
		return err
	}); err != nil {
		log(err.Error())
	}
	return context.Cause(ctx)
}

// Vacate cordons and drains a node. It does nothing if the Node is missing or not Ready, because no kubelet would stop the pods.
func Vacate(ctx context.Context, api *kube.Client, node string, log func(string)) error {
	n, err := kube.Get[kubeobj.Node](ctx, api, "node", node)
	if n == nil || !n.Status.Conditions.Ready() {
		return err
	}
	if _, err := api.Kubectl(ctx, "patch", "node", node, "--type", "merge", "-p", `{"spec":{"unschedulable":true}}`); err != nil {
		return err
	}
	return Drain(ctx, api, node, log)
}

// deleteNode removes a Node and the pods that are bound to it.
func deleteNode(ctx context.Context, api *kube.Client, node string) error {
	if _, err := api.Kubectl(ctx, "delete", "node", node, "--ignore-not-found", "--wait=false"); err != nil {
		return err
	}
	pods, err := podsOn(ctx, api, node)
	if err != nil {
		return err
	}
	return deletePods(ctx, api, pods, "--force", "--grace-period=0")
}

// Leave removes the node h and its Record from the cluster, with the kubelet's own credentials. It can be repeated.
//
// Leave drains the node, stops the kubelet, and deletes the Node. It deletes the Record's ClusterRole last, because that role
// gives the kubelet the right to delete its Node. The role owns the other objects of the Record, so Kubernetes deletes them too.
func Leave(ctx context.Context, h host.Host, log func(string)) error {
	api, node := kube.NodeClient(h), h.Name()
	if err := Vacate(ctx, api, node, log); err != nil {
		return err
	}
	if _, err := h.Run(ctx, host.Command{Args: []string{"systemctl", "stop", "kubelet.service"}}); err != nil {
		return err
	}
	err := deleteNode(ctx, api, node)
	if err == nil {
		_, err = api.Kubectl(ctx, "delete", "clusterrole", objectName(node), "--ignore-not-found", "--wait=false")
	}
	if errors.Is(err, kubeobj.ErrForbidden) {
		// An earlier attempt or a revocation has deleted the record, and with it the kubelet's rights. That is a success
		// if the Node is gone too.
		if n, getErr := kube.Get[kubeobj.Node](ctx, api, "node", node); n == nil {
			return getErr
		}
	}
	return err
}

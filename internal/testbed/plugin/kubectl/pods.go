package kubectl

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"net/url"
	"slices"
	"time"
)

// Pod has the fields of a pod that are used here.
type Pod struct {
	Metadata struct {
		Name, UID           string
		Labels, Annotations map[string]string
		DeletionTimestamp   *time.Time
	}
	Spec struct {
		NodeName, RestartPolicy    string
		InitContainers, Containers []Container
	}
	Status struct {
		Phase, Reason, Message                   string
		PodIP                                    netip.Addr
		Conditions                               []struct{ Type, Status string }
		InitContainerStatuses, ContainerStatuses []ContainerStatus
	}
}

// Container is a part of a pod's spec.
type Container struct {
	Name, Image   string
	Command, Args []string
}

// ContainerStatus is a part of a pod's status.
type ContainerStatus struct {
	Name, ImageID string
	RestartCount  int
	State         struct {
		Waiting    *struct{ Reason, Message string }
		Running    *struct{}
		Terminated *struct {
			ExitCode int
			Reason   string
		}
	}
}

// Ready reports whether the pod has that condition.
func (p Pod) Ready() bool {
	return slices.Contains(p.Status.Conditions, struct{ Type, Status string }{"Ready", "True"})
}

// Container returns the status of a container, which is empty if there is none yet.
func (p Pod) Container(name string) ContainerStatus {
	for _, s := range slices.Concat(p.Status.InitContainerStatuses, p.Status.ContainerStatuses) {
		if s.Name == name {
			return s
		}
	}
	return ContainerStatus{}
}

// Pods lists the pods that a label selector selects.
func (c *Client) Pods(ctx context.Context, selector string) ([]Pod, error) {
	var list struct{ Items []Pod }
	err := c.Get(ctx, c.path("pods", url.Values{"labelSelector": {selector}}), &list)
	return list.Items, err
}

// WatchPods calls changed with all selected pods, by name, whenever one changes; the map is valid during the call. Pods
// that are being deleted are left out. It returns nil after five minutes, so that kubectl ends even if this program is killed.
func (c *Client) WatchPods(ctx context.Context, selector string, changed func(map[string]Pod)) error {
	query := url.Values{"labelSelector": {selector}, "watch": {"true"}, "timeoutSeconds": {"300"}}
	return c.Stream(ctx, func(r io.Reader) error {
		pods := map[string]Pod{}
		for decoder := json.NewDecoder(r); ; changed(pods) {
			var event struct {
				Type   string
				Object json.RawMessage
			}
			if err := decoder.Decode(&event); errors.Is(err, io.EOF) {
				return nil
			} else if err != nil {
				return err
			}
			var p Pod
			if event.Type == "ERROR" || json.Unmarshal(event.Object, &p) != nil {
				return fmt.Errorf("watch pods: %.200s", event.Object)
			}
			if pods[p.Metadata.Name] = p; event.Type == "DELETED" || p.Metadata.DeletionTimestamp != nil {
				delete(pods, p.Metadata.Name)
			}
		}
	}, "get", "--raw="+c.path("pods", query))
}

// Event is a warning of the cluster about an object.
type Event struct {
	InvolvedObject struct{ Kind, Name string }
	Message        string
	Metadata       struct{ UID string }
}

// Warnings lists the events of type Warning.
func (c *Client) Warnings(ctx context.Context) ([]Event, error) {
	var list struct{ Items []Event }
	err := c.Get(ctx, c.path("events", url.Values{"fieldSelector": {"type=Warning"}}), &list)
	return list.Items, err
}

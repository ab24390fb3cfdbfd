package kubectl

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/url"

	"github.com/planetmesh/planetmesh/internal/kubeobj"
)

// Pods lists the pods that a label selector selects.
func (c *Client) Pods(ctx context.Context, selector string) ([]kubeobj.Pod, error) {
	var list struct{ Items []kubeobj.Pod }
	err := c.Get(ctx, c.path("pods", url.Values{"labelSelector": {selector}}), &list)
	return list.Items, err
}

// WatchPods calls changed with all selected pods, by name, whenever one changes; the map is valid during the call. Pods
// that are being deleted are left out. It returns nil after five minutes, so that kubectl ends even if this program is killed.
func (c *Client) WatchPods(ctx context.Context, selector string, changed func(map[string]kubeobj.Pod)) error {
	query := url.Values{"labelSelector": {selector}, "watch": {"true"}, "timeoutSeconds": {"300"}}
	return c.Stream(ctx, func(r io.Reader) error {
		pods := map[string]kubeobj.Pod{}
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
			var p kubeobj.Pod
			if event.Type == "ERROR" || json.Unmarshal(event.Object, &p) != nil {
				return fmt.Errorf("watch pods: %.200s", event.Object)
			}
			if pods[p.Metadata.Name] = p; event.Type == "DELETED" || p.Metadata.Terminating() {
				delete(pods, p.Metadata.Name)
			}
		}
	}, "get", "--raw="+c.path("pods", query))
}

// Event is a warning of the cluster about an object.
type Event struct {
	InvolvedObject struct{ Kind, Name string }
	Message        string
	Metadata       kubeobj.Metadata
}

// Warnings lists the events of type Warning.
func (c *Client) Warnings(ctx context.Context) ([]Event, error) {
	var list struct{ Items []Event }
	err := c.Get(ctx, c.path("events", url.Values{"fieldSelector": {"type=Warning"}}), &list)
	return list.Items, err
}

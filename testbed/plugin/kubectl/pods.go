package kubectl

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/url"
	"slices"

	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/testbed/planetapi"
)

// Pods lists the pods that a label selector selects.
func (c *Client) Pods(ctx context.Context, selector string) ([]kubeobj.Pod, error) {
	var list struct{ Items []kubeobj.Pod }
	err := c.Get(ctx, c.path("pods", url.Values{"labelSelector": {selector}}), &list)
	return list.Items, err
}

// WatchPods calls changed with all selected pods whenever one changes. Pods that are being deleted are left out.
func (c *Client) WatchPods(ctx context.Context, selector string, changed func([]kubeobj.Pod)) error {
	pods := map[string]kubeobj.Pod{}
	return watch(ctx, c, c.path("pods", watchQuery(selector)), func(p kubeobj.Pod, deleted bool) {
		pods[p.Metadata.Name] = p
		if deleted || p.Metadata.Terminating() {
			delete(pods, p.Metadata.Name)
		}
		changed(slices.Collect(maps.Values(pods)))
	})
}

// WatchPlanets calls changed with each state of the selected Planets.
func (c *Client) WatchPlanets(ctx context.Context, selector string, changed func(planetapi.Planet)) error {
	return watch(ctx, c, c.planetsPath()+"?"+watchQuery(selector).Encode(), func(p planetapi.Planet, _ bool) { changed(p) })
}

// watchQuery returns the query of a watch. The API server ends the watch after five minutes, so that kubectl ends even
// if this program is killed.
func watchQuery(selector string) url.Values {
	return url.Values{"labelSelector": {selector}, "watch": {"true"}, "timeoutSeconds": {"300"}}
}

// watch calls changed for each event of the watch at an API path. It returns nil when the API server ends the watch.
func watch[T kubeobj.Pod | planetapi.Planet](ctx context.Context, c *Client, path string, changed func(object T, deleted bool)) error {
	return c.Stream(ctx, func(r io.Reader) error {
		for decoder := json.NewDecoder(r); ; {
			var event struct {
				Type   string
				Object json.RawMessage
			}
			if err := decoder.Decode(&event); errors.Is(err, io.EOF) {
				return nil
			} else if err != nil {
				return err
			}
			var object T
			if event.Type == "ERROR" || json.Unmarshal(event.Object, &object) != nil {
				return fmt.Errorf("watch: %.200s", event.Object)
			}
			changed(object, event.Type == "DELETED")
		}
	}, "get", "--raw="+path)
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

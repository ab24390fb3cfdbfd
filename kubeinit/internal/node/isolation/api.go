package isolation

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/url"
	"time"

	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/kubeinit/internal/node/kubehttp"
)

// requestTimeout bounds a request that is not a watch.
const requestTimeout = 15 * time.Second

// API implements Nodes, the daemon's access to the Kubernetes API, with a kubelet's credentials. It reads only the
// metadata of Nodes, because the daemon needs only their annotations.
type API struct{ client *kubehttp.Client }

// NewAPI returns a client for the API at NAME:PORT. kubehttp.Config describes the files.
func NewAPI(endpoint, caFile, identityFile string) *API {
	return &API{kubehttp.New(kubehttp.Config{
		Endpoint: endpoint, CAFile: caFile, IdentityFile: identityFile, UserAgent: "kubeinit-tenants", Dial: new(net.Dialer).DialContext,
	})}
}

// The media types that select only the metadata of objects.
const (
	asMetadata     = "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1"
	asMetadataList = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1"
)

// metadata holds the fields that this package decodes from a Node, a list of Nodes, or a Status.
type metadata struct {
	Metadata kubeobj.Metadata
	Items    []metadata // the Nodes of a list
	Message  string     // the error text of a Status
}

// list returns the metadata of all Nodes, and the resource version at which a watch can continue.
func (a *API) list(ctx context.Context) (list metadata, err error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	body, err := a.client.Get(ctx, "/api/v1/nodes", asMetadataList)
	if err != nil {
		return list, err
	}
	defer body.Close()
	err = json.NewDecoder(body).Decode(&list)
	return list, err
}

// Watch implements Nodes. It lists the Nodes, and then follows their changes. It returns nil when the API server ends the
// watch, which happens about twice an hour.
func (a *API) Watch(ctx context.Context, changed func(map[string]string)) error {
	defer a.client.CloseIdleConnections() // the next connection has the current certificate
	list, err := a.list(ctx)
	if err != nil {
		return err
	}
	all := map[string]string{} // the value of Annotation, by the name of the Node
	for _, n := range list.Items {
		all[n.Metadata.Name] = n.Metadata.Annotations[Annotation]
	}
	changed(all)
	body, err := a.client.Get(ctx, "/api/v1/nodes?watch=true&resourceVersion="+url.QueryEscape(list.Metadata.ResourceVersion), asMetadata)
	if err != nil {
		return err
	}
	defer body.Close()
	events := json.NewDecoder(body)
	for {
		var e struct {
			Type   string
			Object metadata
		}
		switch err := events.Decode(&e); {
		case errors.Is(err, io.EOF):
			return nil
		case err != nil:
			return err
		case e.Type == "ERROR":
			return fmt.Errorf("watch nodes: %s", e.Object.Message)
		case e.Type == "DELETED":
			delete(all, e.Object.Metadata.Name)
		default: // ADDED or MODIFIED
			all[e.Object.Metadata.Name] = e.Object.Metadata.Annotations[Annotation]
		}
		changed(all)
	}
}

// Annotate implements Nodes.
func (a *API) Annotate(ctx context.Context, node, value string) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	patch, err := json.Marshal(map[string]map[string]map[string]string{"metadata": {"annotations": {Annotation: value}}})
	if err != nil {
		return err
	}
	body, err := a.client.Patch(ctx, "/api/v1/nodes/"+url.PathEscape(node), asMetadata, patch)
	if err != nil {
		return err
	}
	return body.Close()
}

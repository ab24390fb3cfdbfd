package isolation

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"time"
)

// requestTimeout bounds a request that is no watch, and the silence of a connection.
const requestTimeout = 15 * time.Second

// API implements Nodes with a kubelet's credentials. It reads only the metadata of Nodes.
type API struct {
	server string
	client *http.Client
}

// NewAPI returns a client for the API at NAME:PORT. It reads the files of the CA and of the client's certificate and key
// for each connection: they do not exist before the node joins, and the kubelet rotates its certificate.
func NewAPI(endpoint, caFile, identityFile string) *API {
	return &API{server: "https://" + endpoint, client: &http.Client{Transport: &http.Transport{
		ForceAttemptHTTP2: true,
		HTTP2:             &http.HTTP2Config{SendPingTimeout: requestTimeout, PingTimeout: requestTimeout},
		DialTLSContext:    dialer{caFile, identityFile}.dial,
	}}}
}

// metadata is what is read of a Node or of a list.
type metadata struct {
	Metadata struct {
		Name, ResourceVersion string
		Annotations           map[string]string
	}
	Items   []metadata
	Message string // of a Status
}

func (a *API) do(ctx context.Context, method, path, kind string, body []byte) (io.ReadCloser, error) {
	req, err := http.NewRequestWithContext(ctx, method, a.server+path, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	req.Header.Set("Accept", "application/json;as="+kind+";g=meta.k8s.io;v=v1")
	req.Header.Set("Content-Type", "application/merge-patch+json")
	req.Header.Set("User-Agent", "kubeinit-tenants")
	res, err := a.client.Do(req)
	if err != nil {
		return nil, err
	}
	if res.StatusCode != http.StatusOK {
		return nil, errors.Join(fmt.Errorf("%s %s: %s", method, req.URL.Path, res.Status), res.Body.Close())
	}
	return res.Body, nil
}

func (a *API) list(ctx context.Context) (list metadata, err error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	body, err := a.do(ctx, http.MethodGet, "/api/v1/nodes", "PartialObjectMetadataList", nil)
	if err != nil {
		return list, err
	}
	defer body.Close()
	err = json.NewDecoder(body).Decode(&list)
	return list, err
}

// Watch implements Nodes. It returns nil when the API server ends the watch, as it does about twice an hour.
func (a *API) Watch(ctx context.Context, changed func(map[string]string)) error {
	defer a.client.CloseIdleConnections() // the next connection has the current certificate
	list, err := a.list(ctx)
	if err != nil {
		return err
	}
	all := map[string]string{}
	for _, n := range list.Items {
		all[n.Metadata.Name] = n.Metadata.Annotations[Annotation]
	}
	changed(all)
	body, err := a.do(ctx, http.MethodGet, "/api/v1/nodes?watch=true&resourceVersion="+url.QueryEscape(list.Metadata.ResourceVersion), "PartialObjectMetadata", nil)
	if err != nil {
		return err
	}
	defer body.Close()
	for events := json.NewDecoder(body); ; changed(all) {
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
		default:
			all[e.Object.Metadata.Name] = e.Object.Metadata.Annotations[Annotation]
		}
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
	body, err := a.do(ctx, http.MethodPatch, "/api/v1/nodes/"+url.PathEscape(node), "PartialObjectMetadata", patch)
	if err != nil {
		return err
	}
	return body.Close()
}

type dialer struct{ caFile, identityFile string }

func (d dialer) dial(ctx context.Context, network, address string) (net.Conn, error) {
	ca, err := os.ReadFile(d.caFile)
	if err != nil {
		return nil, err
	}
	identity, err := tls.LoadX509KeyPair(d.identityFile, d.identityFile)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", d.identityFile, err)
	}
	config := &tls.Config{RootCAs: x509.NewCertPool(), Certificates: []tls.Certificate{identity}, NextProtos: []string{"h2"}, MinVersion: tls.VersionTLS12}
	if !config.RootCAs.AppendCertsFromPEM(ca) {
		return nil, fmt.Errorf("no certificate in %s", d.caFile)
	}
	return (&tls.Dialer{Config: config, NetDialer: &net.Dialer{Timeout: requestTimeout}}).DialContext(ctx, network, address)
}

package main

import (
	"bytes"
	"context"
	"encoding/json"
	"encoding/pem"
	"errors"
	"io"
	"io/fs"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/overlay"
	"github.com/planetmesh/planetmesh/overlay/meshnet"
	"github.com/planetmesh/planetmesh/overlay/overlaytest"
)

// apiServer serves the Secret app-0 as Kubernetes does.
type apiServer struct {
	mu   sync.Mutex
	data map[string][]byte
}

func (a *apiServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if r.URL.Path != "/api/v1/namespaces/default/secrets/app-0" || r.Header.Get("Authorization") != "Bearer token" {
		w.WriteHeader(http.StatusForbidden)
		return
	}
	next := secret{maps.Clone(a.data)}
	var patch []operation
	switch r.Header.Get("Content-Type") {
	case "application/merge-patch+json":
		_ = json.NewDecoder(r.Body).Decode(&next)
	case "application/json-patch+json":
		_ = json.NewDecoder(r.Body).Decode(&patch)
	}
	for _, o := range patch {
		key := strings.TrimPrefix(o.Path, "/data/")
		switch old, exists := next.Data[key]; {
		case o.Op == "add":
			next.Data[key] = o.Value
		case o.Op == "remove" && exists:
			delete(next.Data, key)
		case o.Op != "test" || !bytes.Equal(old, o.Value):
			w.WriteHeader(http.StatusUnprocessableEntity)
			return
		}
	}
	a.data = next.Data
	_ = json.NewEncoder(w).Encode(next)
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// newCluster returns a function that opens a Secret as a new pod would.
func newCluster(t *testing.T) func(name string) *secretStore {
	server := httptest.NewTLSServer(new(apiServer))
	t.Cleanup(server.Close)
	account := t.TempDir()
	ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})
	for name, text := range map[string]string{"namespace": "default", "token": "token", "ca.crt": string(ca)} {
		must(t, os.WriteFile(filepath.Join(account, name), []byte(text), 0o600))
	}
	host, port, _ := net.SplitHostPort(server.Listener.Addr().String())
	return func(name string) *secretStore {
		store, err := newSecretStore(host, port, account, name)
		must(t, err)
		return store
	}
}

func TestNewPodIsTheSameGateway(t *testing.T) {
	open := newCluster(t)
	network := overlaytest.NewNetwork(overlaytest.Options{})
	config := func(i int, store overlay.Store) overlay.Config {
		host := network.Host(overlaytest.Underlay(i))
		return overlay.Config{Store: store, ListenPacket: host.ListenPacket, LocalAddrs: host.Addrs}
	}
	first := config(0, new(overlay.MemStore))
	_, err := overlay.Init(first.Store, overlay.InitRequest{Mesh: "example", Site: "office"})
	must(t, err)
	office, err := meshnet.Start(t.Context(), meshnet.Config{Overlay: first})
	must(t, err)
	defer office.Close()
	ticket, err := office.Mesh().Ticket(overlay.TicketRequest{Site: "app"})
	must(t, err)

	for _, text := range []string{ticket.Text(), ""} {
		ctx, stop := context.WithCancel(t.Context())
		ended := make(chan error, 1)
		go func() { ended <- serve(ctx, meshnet.Config{Ticket: text, Overlay: config(1, open("app-0"))}) }()
		response, err := office.HTTPClient().Get("http://app/")
		for end := time.Now().Add(time.Minute); err != nil && len(ended) == 0 && time.Now().Before(end); { // until the pod listens
			time.Sleep(10 * time.Millisecond)
			response, err = office.HTTPClient().Get("http://app/")
		}
		if err == nil {
			if body, _ := io.ReadAll(response.Body); string(body) != "hello, office of example\n" {
				t.Errorf("got %q", body)
			}
			err = response.Body.Close()
		}
		stop()
		must(t, errors.Join(err, <-ended))
	}
}

func TestOnlyTheLastPodWrites(t *testing.T) {
	open := newCluster(t)
	old, current := open("app-0"), open("app-0")
	for _, store := range []*secretStore{old, current} {
		_, err := store.Lock()
		must(t, errors.Join(err, store.Delete("a"), store.Save("a", nil)))
	}
	if old.Save("a", []byte("old")) == nil || old.Delete("a") == nil {
		t.Error("the replaced pod can still write")
	}
	if _, err := current.Lock(); !errors.Is(err, overlay.ErrStateInUse) {
		t.Errorf("a second Lock: %v, want ErrStateInUse", err)
	}
	if _, err := open("other").Load("a"); err == nil || errors.Is(err, fs.ErrNotExist) {
		t.Errorf("a forbidden Secret: %v, want an error that does not mean empty", err)
	}
}

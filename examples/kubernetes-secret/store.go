package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"io/fs"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/planetmesh/planetmesh/overlay/meshnet"
)

// secretStore is a meshnet.Store in a Kubernetes Secret, one key for each name. It needs two calls of the API, and so
// does without client-go. A Secret holds at most 1 MiB.
//
// A StatefulSet runs at most one pod of a name, so a Secret for each pod needs no lease. Should two processes use one
// all the same, the later Lock wins, and every write of the other fails.
type secretStore struct {
	client  *http.Client
	url     string
	account string // the directory of the service account

	holder atomic.Pointer[[]byte] // what Lock wrote under lockKey; nil while unlocked
}

const lockKey = "lock"

// secret is the part of a Secret that the store uses. Kubernetes and package json both encode bytes in base64.
type secret struct {
	Data map[string][]byte `json:"data"`
}

// operation is one step of a JSON Patch (RFC 6902). The API server applies all steps or none.
type operation struct {
	Op    string `json:"op"`
	Path  string `json:"path"`
	Value []byte `json:"value"`
}

// newSecretStore returns the store in an existing Secret of the pod's namespace.
func newSecretStore(host, port, account, name string) (*secretStore, error) {
	namespace, err := os.ReadFile(filepath.Join(account, "namespace"))
	if err != nil {
		return nil, fmt.Errorf("not in a pod with a service account: %w", err)
	}
	ca, err := os.ReadFile(filepath.Join(account, "ca.crt"))
	if err != nil {
		return nil, err
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(ca) {
		return nil, fmt.Errorf("no certificate in %s/ca.crt", account)
	}
	return &secretStore{
		client:  &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}}, Timeout: 10 * time.Second},
		url:     fmt.Sprintf("https://%s/api/v1/namespaces/%s/secrets/%s", net.JoinHostPort(host, port), bytes.TrimSpace(namespace), name),
		account: account,
	}, nil
}

func (s *secretStore) Load(name string) ([]byte, error) {
	got, err := s.call(http.MethodGet, "", nil)
	if err != nil {
		return nil, err
	}
	b, ok := got.Data[name]
	if !ok {
		return nil, fmt.Errorf("%s: %w", name, fs.ErrNotExist)
	}
	return b, nil
}

func (s *secretStore) Save(name string, b []byte) error {
	return s.write(operation{"add", "/data/" + name, append([]byte{}, b...)}) // nil would be null
}

func (s *secretStore) Delete(name string) error {
	return s.write(operation{"add", "/data/" + name, []byte{}}, operation{"remove", "/data/" + name, nil}) // remove alone fails on a missing key
}

func (s *secretStore) Lock() (func() error, error) {
	holder := []byte(rand.Text())
	if !s.holder.CompareAndSwap(nil, &holder) {
		return nil, meshnet.ErrStateInUse
	}
	patch, err := json.Marshal(secret{Data: map[string][]byte{lockKey: holder}})
	if err == nil {
		_, err = s.call(http.MethodPatch, "application/merge-patch+json", patch)
	}
	if err != nil {
		s.holder.Store(nil)
		return nil, err
	}
	return func() error { s.holder.Store(nil); return nil }, nil
}

// write changes the Secret unless another process has locked it since.
func (s *secretStore) write(changes ...operation) error {
	holder := s.holder.Load()
	if holder == nil {
		return fmt.Errorf("write %s: not locked", s.url)
	}
	patch, err := json.Marshal(append([]operation{{"test", "/data/" + lockKey, *holder}}, changes...))
	if err != nil {
		return err
	}
	_, err = s.call(http.MethodPatch, "application/json-patch+json", patch)
	return err
}

// call never returns fs.ErrNotExist: a missing Secret or token must not look like an empty store.
func (s *secretStore) call(method, contentType string, body []byte) (got secret, err error) {
	token, err := os.ReadFile(filepath.Join(s.account, "token")) // each time, because the kubelet rotates it
	if err != nil {
		return got, fmt.Errorf("token of the service account: %s", err.Error())
	}
	request, err := http.NewRequestWithContext(context.Background(), method, s.url, bytes.NewReader(body))
	if err != nil {
		return got, err
	}
	request.Header.Set("Authorization", "Bearer "+string(bytes.TrimSpace(token)))
	request.Header.Set("Content-Type", contentType)
	response, err := s.client.Do(request)
	if err != nil {
		return got, err
	}
	defer response.Body.Close()
	switch response.StatusCode { // the body of an error may quote the Secret, and so stays out of the log
	case http.StatusOK:
		return got, json.NewDecoder(response.Body).Decode(&got)
	case http.StatusUnprocessableEntity:
		return got, fmt.Errorf("%s %s: another process has locked the Secret, or it would exceed 1 MiB", method, s.url)
	}
	return got, fmt.Errorf("%s %s: %s; see statefulset.yaml for the Secret and its Role", method, s.url, response.Status)
}

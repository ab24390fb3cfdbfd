package isolation

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

func TestWatchFollowsTheAnnotationsOfNodes(t *testing.T) {
	node := func(name, value string) string {
		return fmt.Sprintf(`{"metadata":{"name":%q,"annotations":{%q:%q}}}`, name, Annotation, value)
	}
	s := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.RawQuery {
		case "":
			fmt.Fprintf(w, `{"metadata":{"resourceVersion":"5"},"items":[%s]}`, node("a", "1"))
		case "watch=true&resourceVersion=5":
			fmt.Fprintf(w, `{"type":"ADDED","object":%s}{"type":"DELETED","object":%s}{"type":"ERROR","object":{"message":"too old"}}`, node("b", "2"), node("a", "1"))
		}
	}))
	s.EnableHTTP2, s.TLS = true, &tls.Config{ClientAuth: tls.RequireAnyClientCert}
	s.StartTLS()
	defer s.Close()
	key, err := x509.MarshalPKCS8PrivateKey(s.TLS.Certificates[0].PrivateKey)
	if err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(t.TempDir(), "kubelet.pem")
	api := NewAPI(s.Listener.Addr().String(), file, file)
	var got []map[string]string
	watch := func() error {
		return api.Watch(t.Context(), func(all map[string]string) { got = append(got, maps.Clone(all)) })
	}
	if err := watch(); err == nil || len(got) > 0 {
		t.Errorf("before the node has joined: %v, %v", got, err)
	}
	pair := append(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: s.Certificate().Raw}), pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key})...)
	if err := os.WriteFile(file, pair, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := watch(); err == nil || !strings.Contains(err.Error(), "too old") {
		t.Errorf("got %v, want the error of the watch", err)
	}
	if diff := cmp.Diff([]map[string]string{{"a": "1"}, {"a": "1", "b": "2"}, {"b": "2"}}, got); diff != "" {
		t.Error(diff)
	}
}

package kubeconfig

import (
	"crypto/ed25519"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/base64"
	"errors"
	"fmt"
	"math/big"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube/kubetest"
)

// issue returns a kubeconfig whose names are the same for every CA.
func issue(ca *kubetest.CA, key string) []byte {
	cert := ca.Sign(&x509.Certificate{SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "alice"}}, make(ed25519.PublicKey, ed25519.PublicKeySize))
	return fmt.Appendf(nil, `kind: Config
clusters: [{name: planet, cluster: {server: "https://192.0.2.1", certificate-authority-data: %s}}]
users: [{name: alice, user: {client-certificate-data: %s, client-key-data: %s}}]
contexts: [{name: planet, context: {cluster: planet, user: alice, namespace: alice}}]
current-context: planet
`, base64.StdEncoding.EncodeToString(ca.PEM()), base64.StdEncoding.EncodeToString(cert), key)
}

func TestSaveKeepsOtherCredentials(t *testing.T) {
	ours := kubetest.NewCA(t)
	for _, tt := range []struct{ name, old, context, user string }{
		{"written by kubectl", "apiVersion: v1\nclusters: null\ncontexts: null\ncurrent-context: \"\"\nkind: Config\nusers:\n- name: production\n  user:\n    token: only-copy\n", "planet", "alice"},
		{"JSON", `{"kind":"Config","users":[{"name":"alice","user":{"exec":{"command":"only-copy"}}}]}`, "planet", "alice-1"},
		{"same names, another CA", string(issue(kubetest.NewCA(t), "only-copy")), "planet-1", "alice-1"},
		{"same cluster, with a comment", "# only-copy\n" + string(issue(ours, "expired")), "planet", "alice"},
		{"same cluster, with a proxy", strings.Replace(string(issue(ours, "expired")), "server:", "proxy-url: only-copy, server:", 1), "planet", "alice"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			file := filepath.Join(t.TempDir(), "config")
			if err := errors.Join(os.WriteFile(file, []byte(tt.old), 0o600), os.Symlink(file, file+".link")); err != nil {
				t.Fatal(err)
			}
			for _, key := range []string{"expired", "renewed"} {
				if context, err := Save(file+".link", issue(ours, key)); err != nil || context != tt.context {
					t.Fatalf("context %q, want %q: %v", context, tt.context, err)
				}
			}
			text, _ := os.ReadFile(file)
			for part, want := range map[string]int{
				"only-copy": 1, "renewed": 1, "expired": 0, "current-context: " + tt.context + "\n": 1, "cluster: " + tt.context + ", user: " + tt.user + ",": 1,
			} {
				if got := strings.Count(strings.ReplaceAll(string(text), `"`, ""), part); got != want {
					t.Errorf("%q occurs %d times, want %d, in\n%s", part, got, want, text)
				}
			}
		})
	}
}

func TestSaveRefusesOtherFiles(t *testing.T) {
	issued, file := issue(kubetest.NewCA(t), "key"), filepath.Join(t.TempDir(), "config")
	for _, old := range []string{
		"thesis", "\x00\xff", "# a note\n", "cluster: {name: planet}\n", "kind: Pod\n", "users: [{name: root}]\n",
		"kind: Config\nusers: 7\n", "kind: Config\n---\nkind: Config\n", "kind: Config\nusers: &a []\nclusters: *a\n",
	} {
		if err := os.WriteFile(file, []byte(old), 0o600); err != nil {
			t.Fatal(err)
		}
		_, err := Save(file, issued)
		if text, _ := os.ReadFile(file); err == nil || string(text) != old {
			t.Errorf("%q has become %q: %v", old, text, err)
		}
	}
}

func TestTenantGuardComparesTheCA(t *testing.T) {
	ours := kubetest.NewCA(t)
	own := string(issue(ours, "key"))
	for old, want := range map[string]bool{
		own:                                     true,
		string(issue(kubetest.NewCA(t), "key")): false,
		strings.Replace(own, "users: [", "users: [{name: production}, ", 1): false,
	} {
		if err := TenantGuard("alice", "alice", ours.PEM())(strings.NewReader(old)); (err == nil) != want {
			t.Errorf("got %v for\n%s", err, old)
		}
	}
}

//go:build e2ekube

package e2etest

import (
	"crypto"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"encoding/base64"
	"encoding/pem"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"
)

// identityProvider is an issuer of OIDC tokens.
type identityProvider struct {
	url string
	key *rsa.PrivateKey
}

// configureOIDC starts a provider on the loopback interface of master01, and adds it to the inventory. The inventory requires
// the realm planet, and leaves the user's name to the defaults.
func (c *cluster) configureOIDC() identityProvider {
	c.t.Helper()
	must := func(err error) {
		c.t.Helper()
		if err != nil {
			c.t.Fatal(err)
		}
	}
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	must(err)
	listener, err := c.world.Host("master01").Net().Listen(c.t.Context(), "tcp", "127.0.0.1:0")
	must(err)
	url := "https://" + listener.Addr().String()
	encode := base64.RawURLEncoding.EncodeToString
	// One document is both the discovery document and the set of keys.
	serve := func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, `{"issuer": %q, "jwks_uri": %[1]q, "keys": [{"kty": "RSA", "e": "AQAB", "n": %q}]}`, url, encode(key.N.Bytes()))
	}
	provider := &httptest.Server{Listener: listener, Config: &http.Server{Handler: http.HandlerFunc(serve)}}
	provider.StartTLS()
	c.t.Cleanup(provider.Close)

	c.writeOperatorFile("oidc-ca.crt", pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: provider.Certificate().Raw}))
	options := `  apiServer: {oidc-issuer-url: "` + url + `", oidc-client-id: k, oidc-ca-file: oidc-ca.crt,
    oidc-groups-claim: teams, oidc-groups-prefix: "id:", oidc-required-claim: realm=planet}
`
	c.writeInventory([]byte(strings.Replace(c.operatorFile("cluster.yaml"), "\ncluster:\n", "\ncluster:\n"+options, 1)))
	return identityProvider{url, key}
}

// token signs the token of the user ann in a realm.
func (p identityProvider) token(t *testing.T, realm string) string {
	t.Helper()
	encode := base64.RawURLEncoding.EncodeToString
	const claims = `{"iss": %q, "aud": "k", "sub": "ann", "teams": ["dev"], "realm": %q, "exp": %d}`
	text := encode([]byte(`{"alg": "RS256"}`)) + "." + encode(fmt.Appendf(nil, claims, p.url, realm, time.Now().Add(time.Hour).Unix()))
	sum := sha256.Sum256([]byte(text))
	signature, err := rsa.SignPKCS1v15(nil, p.key, crypto.SHA256, sum[:])
	if err != nil {
		t.Fatal(err)
	}
	return text + "." + encode(signature)
}

func (p identityProvider) admitsItsUsers(t *testing.T, c *cluster) {
	var user string
	c.await(nodeDeadline, "the API server has fetched the provider's keys", func() (string, bool) {
		user = c.review(p.token(t, "planet"))
		return user, user != ""
	})
	if want := p.url + `#ann ["id:dev","system:authenticated"]`; user != want {
		t.Errorf("the token is of %s, want %s", user, want)
	}
	if user := c.review(p.token(t, "another")); user != "" {
		t.Errorf("a token without the required claim is of %s", user)
	}
}

// review returns the name and the groups that the API server gives to a token, or "" if it refuses the token.
func (c *cluster) review(token string) string {
	c.t.Helper()
	review := `{"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": {"token": "` + token + `"}}`
	const user = "jsonpath={.status.user.username} {.status.user.groups}"
	return strings.TrimSpace(c.on("master01", "echo '"+review+"' | kubectl create -f - -o '"+user+"'"))
}

package kubeadm

import (
	"maps"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

func wantYAML(t *testing.T, name string, got []byte, want string) {
	t.Helper()
	var have, wanted map[string]any
	if err := yaml.Unmarshal([]byte(want), &wanted); err != nil {
		t.Fatal(err)
	}
	if err := yaml.Unmarshal(got, &have); err != nil || !cmp.Equal(wanted, have) {
		t.Errorf("%s: %v, -want +got:\n%s", name, err, cmp.Diff(wanted, have))
	}
}

func TestOIDCKeepsItsNamesBesideTheLimitOnAnonymousClients(t *testing.T) {
	for name, tt := range map[string]struct {
		options inventory.Options
		want    string
	}{
		"defaults": {nil, `claimMappings: {username: {claim: sub, prefix: "https://id.example.org#"}}`},
		"email":    {inventory.Options{"oidc-username-claim": "email"}, `claimMappings: {username: {claim: email, prefix: ""}}`},
		"no prefix": {
			inventory.Options{"oidc-username-prefix": "-", "oidc-groups-claim": "teams"},
			`claimMappings: {username: {claim: sub, prefix: ""}, groups: {claim: teams, prefix: ""}}`,
		},
		"prefixes": {
			inventory.Options{
				"oidc-username-claim": "email", "oidc-username-prefix": "u:", "oidc-groups-claim": "g", "oidc-groups-prefix": "-",
			},
			`claimMappings: {username: {claim: email, prefix: "u:"}, groups: {claim: g, prefix: "-"}}`,
		},
		"required claims": {
			inventory.Options{"oidc-username-prefix": "-", "oidc-required-claim": []string{"b=1", "a = x=y", "b=true"}},
			`claimMappings: {username: {claim: sub, prefix: ""}},
			claimValidationRules: [{claim: a, requiredValue: x=y}, {claim: b, requiredValue: "true"}]`,
		},
	} {
		o := inventory.Options{"oidc-issuer-url": "https://id.example.org", "oidc-client-id": "k", "oidc-ca-file": "ca", "event-ttl": "1h"}
		maps.Copy(o, tt.options)
		files := map[string][]byte{"oidc-ca-file": []byte("PEM\n")}
		limited, err := WithAnonymousLimit(o, files)
		if err != nil || len(files) != 1 || o["oidc-client-id"] == nil {
			t.Fatalf("%s: %v, files %q, and the inventory has %v", name, err, files, o)
		}
		const issuer = `issuer: {url: "https://id.example.org", audiences: [k], certificateAuthority: "PEM\n"}`
		wantYAML(t, name, files[authenticationFlag], AnonymousConfig+"jwt: [{"+issuer+", "+strings.ReplaceAll(tt.want, "\t", " ")+"}]")

		// An API server that runs with the flags for OIDC loses them.
		c := Cluster{LimitAnonymous: true, APIServer: Flags(limited, map[string]string{authenticationFlag: "/file"})}
		flags, _ := c.amendFlags(APIServer, Flags(o, nil), nil)
		if want := []Flag{{authenticationFlag, "/file"}, {"event-ttl", "1h"}}; !cmp.Equal(flags, want) {
			t.Errorf("%s: flags %v, want %v", name, flags, want)
		}
	}
}

func TestOwnAuthenticationConfigGetsTheLimitUnlessItNamesAnonymousClients(t *testing.T) {
	const own = "apiVersion: apiserver.config.k8s.io/v1beta1\nkind: AuthenticationConfiguration\njwt: [{issuer: {url: 'https://a'}}]\n"
	const json = `{"kind": "AuthenticationConfiguration", "jwt": []}`
	for text, want := range map[string]string{
		own:                                own + anonymousLimit,
		own + "anonymous:\n":               own + anonymousLimit,
		own + "anonymous: {enabled: true}": own + "anonymous: {enabled: true}",
		json:                               "kind: AuthenticationConfiguration\njwt: []\n" + anonymousLimit,
		"":                                 "",
		"kind: Policy":                     "",
		"a: [":                             "",
	} {
		files := map[string][]byte{authenticationFlag: []byte(text)}
		_, err := WithAnonymousLimit(inventory.Options{authenticationFlag: "own.yaml"}, files)
		if refused := want == ""; refused != (err != nil) {
			t.Errorf("%q: %v", text, err)
		} else if !refused {
			wantYAML(t, text, files[authenticationFlag], want)
		}
	}
}

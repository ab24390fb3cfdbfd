package kubeadm

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// Only the file of the flag authentication-config can limit anonymous clients to some endpoints. An API server takes one such
// file, and refuses the flags for OIDC beside it. So the inventory's settings for authentication all go into that file.

const authenticationFlag = "authentication-config"

// AnonymousFile is where each control plane must have AnonymousConfig for Cluster.LimitAnonymous.
const AnonymousFile = OptionDir + "/anonymous.yaml"

// AnonymousConfig admits clients without credentials only to the endpoints that probes and load balancers need.
const AnonymousConfig = header + `apiVersion: apiserver.config.k8s.io/v1
kind: AuthenticationConfiguration
` + anonymousLimit

const anonymousLimit = `anonymous:
  enabled: true
  conditions: [{path: /healthz}, {path: /livez}, {path: /readyz}]
`

var anonymousFlag = Flag{authenticationFlag, AnonymousFile}

// configuresAuthentication reports whether the administrator has set a flag beside which an API server refuses anonymousFlag.
func configuresAuthentication(flags []Flag) bool {
	return slices.ContainsFunc(flags, func(f Flag) bool {
		return f.Name == authenticationFlag || f.Name == "anonymous-auth" || isOIDC(f.Name)
	})
}

func isOIDC(flag string) bool { return strings.HasPrefix(flag, "oidc-") }

// WithAnonymousLimit returns API server options whose settings for authentication also limit anonymous clients. files has
// the content of each file that an option names, by option, and is changed to match the result.
func WithAnonymousLimit(o inventory.Options, files map[string][]byte) (_ inventory.Options, err error) {
	if own, exists := files[authenticationFlag]; exists {
		files[authenticationFlag], err = addAnonymousLimit(own)
		return o, err
	}
	if o["oidc-issuer-url"] == nil {
		return o, nil
	}
	jwt, err := yaml.Marshal(map[string][]jwtAuthenticator{"jwt": {oidcAuthenticator(o, files["oidc-ca-file"])}})
	delete(files, "oidc-ca-file")
	files[authenticationFlag] = append([]byte(AnonymousConfig), jwt...)
	o = maps.Clone(o)
	maps.DeleteFunc(o, func(name string, _ any) bool { return isOIDC(name) })
	o[authenticationFlag] = AnonymousFile // Flags puts in the path of the real file
	return o, err
}

// addAnonymousLimit adds the field anonymous to an administrator's AuthenticationConfiguration, unless that field is set.
func addAnonymousLimit(text []byte) ([]byte, error) {
	var config map[string]yaml.Node
	if err := yaml.Unmarshal(text, &config); err != nil {
		return nil, err
	}
	if config["kind"].Value != "AuthenticationConfiguration" {
		return nil, errors.New("want kind: AuthenticationConfiguration")
	}
	if field, exists := config["anonymous"]; exists && field.ShortTag() != "!!null" {
		return text, nil
	}
	if err := yaml.Unmarshal([]byte(anonymousLimit), &config); err != nil {
		return nil, err
	}
	return yaml.Marshal(config)
}

// jwtAuthenticator is an element of the field jwt of an AuthenticationConfiguration.
type jwtAuthenticator struct {
	Issuer struct {
		URL                  string   `yaml:"url"`
		Audiences            []string `yaml:"audiences"`
		CertificateAuthority string   `yaml:"certificateAuthority,omitempty"`
	} `yaml:"issuer"`
	RequiredClaims []requiredClaim `yaml:"claimValidationRules,omitempty"`
	Mappings       struct {
		Username prefixedClaim  `yaml:"username"`
		Groups   *prefixedClaim `yaml:"groups,omitempty"`
	} `yaml:"claimMappings"`
}

type requiredClaim struct {
	Claim string `yaml:"claim"`
	Value string `yaml:"requiredValue"`
}

type prefixedClaim struct {
	Claim  string `yaml:"claim"`
	Prefix string `yaml:"prefix"`
}

// oidcAuthenticator translates the flags for OIDC, with their defaults (kube-apiserver --help). Users and groups must keep
// their names, because RBAC refers to those.
func oidcAuthenticator(o inventory.Options, ca []byte) (a jwtAuthenticator) {
	flag := func(name string) string {
		value, _ := o[name].(string) // empty if the flag is not set
		return value
	}
	a.Issuer.URL = flag("oidc-issuer-url")
	a.Issuer.Audiences = []string{flag("oidc-client-id")}
	a.Issuer.CertificateAuthority = string(ca)

	user := prefixedClaim{cmp.Or(flag("oidc-username-claim"), "sub"), flag("oidc-username-prefix")}
	switch {
	case user.Prefix == "-": // turns the default prefix off
		user.Prefix = ""
	case user.Prefix == "" && user.Claim != "email":
		user.Prefix = a.Issuer.URL + "#"
	}
	a.Mappings.Username = user
	if claim := flag("oidc-groups-claim"); claim != "" {
		a.Mappings.Groups = &prefixedClaim{claim, flag("oidc-groups-prefix")}
	}

	pairs, _ := o["oidc-required-claim"].([]string)
	required := map[string]string{} // the last value of a claim counts
	for _, pair := range pairs {
		claim, value, _ := strings.Cut(pair, "=")
		required[strings.TrimSpace(claim)] = strings.TrimSpace(value)
	}
	for _, claim := range slices.Sorted(maps.Keys(required)) {
		a.RequiredClaims = append(a.RequiredClaims, requiredClaim{claim, required[claim]})
	}
	return a
}

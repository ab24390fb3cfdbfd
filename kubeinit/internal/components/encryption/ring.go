package encryption

import (
	"bytes"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"slices"

	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/kubeinit/internal/config/kubeadm"
)

// ring holds the keys with which API servers encrypt Secrets in etcd. Each control plane has the ring in a file that only
// root can read. Every API server must know a key before any API server writes with that key. So a ring changes in
// stages, and a stage begins when all API servers have loaded the previous stage.
//
// A new key goes through three stages:
//
//  1. The key is loaded but not used: it is the second of Keys, or Plain is set.
//  2. The key is the first of Keys, and encrypts all writes. Old is set until every Secret has been rewritten.
//  3. The key is the only key.
type ring struct {
	Keys []ringKey // the first key encrypts, unless Plain is set
	// Plain makes the API servers write Secrets in plaintext. They still read encrypted Secrets.
	Plain bool
	// Old is set while some Secrets are not yet encrypted with the first key.
	Old bool
}

// ringKey is one key. Later keys have higher numbers.
type ringKey struct {
	Number int
	secret string // 32 bytes in base64
}

// File is the EncryptionConfiguration on a control plane.
const File = kubeadm.OptionDir + "/encryption.yaml"

// oldNote is the comment in File that records ring.Old.
const oldNote = "# Secrets are left that the first key has not written\n"

// encryptionConfiguration is the part of apiserver.config.k8s.io/v1 that a ring needs. A ring uses the provider secretbox.
// Unlike aesgcm, secretbox needs no rotation after a number of writes ("Encrypting Confidential Data at Rest" in
// Kubernetes' documentation).
type encryptionConfiguration struct {
	APIVersion string               `yaml:"apiVersion"`
	Kind       string               `yaml:"kind"`
	Resources  []encryptedResources `yaml:"resources"`
}

type encryptedResources struct {
	Resources []string         `yaml:"resources"`
	Providers []map[string]any `yaml:"providers"`
}

// encode returns the content of File.
func (r ring) encode() ([]byte, error) {
	var keys []any
	for _, k := range r.Keys {
		keys = append(keys, map[string]any{"name": fmt.Sprintf("key%d", k.Number), "secret": k.secret})
	}
	providers := []map[string]any{{"secretbox": map[string]any{"keys": keys}}, {"identity": map[string]any{}}}
	if r.Plain {
		slices.Reverse(providers) // the API server writes with the first provider
	}
	text, err := yaml.Marshal(encryptionConfiguration{"apiserver.config.k8s.io/v1", "EncryptionConfiguration", []encryptedResources{{[]string{"secrets"}, providers}}})
	if r.Old {
		text = append([]byte(oldNote), text...)
	}
	return append([]byte("# written by kubeinit; kubeinit secrets rotate changes the keys\n"), text...), err
}

// decodeRing parses File. Errors never quote its content.
func decodeRing(text []byte) (r ring, err error) {
	errForeign := errors.New("the file was not written by kubeinit")
	var c struct {
		Resources []struct {
			Providers []struct {
				Identity  *struct{}
				Secretbox *struct {
					Keys []struct{ Name, Secret string }
				}
			}
		}
	}
	// encode always writes one resource with two providers: secretbox, and identity, which means plaintext.
	if yaml.Unmarshal(text, &c) != nil || len(c.Resources) != 1 || len(c.Resources[0].Providers) != 2 {
		return r, errForeign
	}
	for i, p := range c.Resources[0].Providers {
		if p.Secretbox == nil {
			r.Plain = i == 0 // the provider identity comes first
			continue
		}
		for _, k := range p.Secretbox.Keys {
			key := ringKey{secret: k.Secret}
			if n, err := fmt.Sscanf(k.Name, "key%d", &key.Number); n != 1 || err != nil || k.Secret == "" {
				return r, errForeign
			}
			r.Keys = append(r.Keys, key)
		}
	}
	r.Old = bytes.Contains(text, []byte(oldNote))
	if len(r.Keys) == 0 || len(r.Keys) > 2 {
		return r, errForeign
	}
	return r, nil
}

// Format implements fmt.Formatter, so that no log or error can show the keys.
func (r ring) Format(s fmt.State, _ rune) { fmt.Fprintf(s, "%d keys", len(r.Keys)) }

// stage returns a number that orders rings: a later ring has a higher number. Each key takes three numbers, one for each stage.
func (r ring) stage() int {
	newest := 0
	for _, k := range r.Keys {
		newest = max(newest, k.Number)
	}
	step := 0
	switch {
	case r.Plain: // the key is loaded but not used
	case len(r.Keys) == 2 && r.Keys[0].Number < newest: // the new key is loaded but not used
	case r.Old: // the newest key is used, but some Secrets have yet to be rewritten
		step = 1
	default: // the newest key has encrypted all Secrets
		step = 2
	}
	return newest*3 + step
}

// isFinal reports whether the ring is at its last stage.
func (r ring) isFinal() bool { return r.next().stage() <= r.stage() }

// next returns the ring of the following stage. At the last stage, the result equals r.
func (r ring) next() ring {
	switch {
	case r.Plain: // stage 1 to 2, for the cluster's first key: start to encrypt
		return ring{Keys: r.Keys, Old: true}
	case len(r.Keys) == 2 && r.Keys[0].Number < r.Keys[1].Number: // stage 1 to 2, in a rotation: the new key moves to the front
		return ring{Keys: []ringKey{r.Keys[1], r.Keys[0]}, Old: true}
	}
	return ring{Keys: r.Keys[:1]} // stage 3: only the newest key stays
}

func newKey(random io.Reader, number int) (ringKey, error) {
	secret := make([]byte, 32)
	if _, err := io.ReadFull(random, secret); err != nil {
		return ringKey{}, fmt.Errorf("generate a key: %w", err)
	}
	return ringKey{number, base64.StdEncoding.EncodeToString(secret)}, nil
}

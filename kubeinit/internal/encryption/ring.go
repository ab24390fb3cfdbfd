package encryption

import (
	"bytes"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"slices"

	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/kubeinit/internal/kubeadm"
)

// ring are the keys with which API servers encrypt Secrets before etcd gets them. Each
// control plane has it in a file that nobody else may read. Every API server has to know
// a key before one of them writes with it, so a ring changes in turns, and a turn begins
// when all API servers have loaded the one before.
type ring struct {
	Keys []ringKey // the first one writes, unless Plain is set
	// Plain writes without encryption, and reads both.
	Plain bool
	// Old says that there are Secrets that the first key has not written yet.
	Old bool
}

// ringKey is one key. Later keys have higher numbers.
type ringKey struct {
	Number int
	secret string // 32 bytes in base64
}

// File is where it lies.
const File = kubeadm.OptionDir + "/encryption.yaml"

const oldNote = "# Secrets are left that the first key has not written\n"

// The part of apiserver.config.k8s.io/v1 that a ring has. secretbox needs no rotation
// after a number of writes, as aesgcm does ("Encrypting Confidential Data at Rest" of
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

// encode is the file.
func (r ring) encode() ([]byte, error) {
	var keys []any
	for _, k := range r.Keys {
		keys = append(keys, map[string]any{"name": fmt.Sprintf("key%d", k.Number), "secret": k.secret})
	}
	providers := []map[string]any{{"secretbox": map[string]any{"keys": keys}}, {"identity": map[string]any{}}}
	if r.Plain {
		slices.Reverse(providers)
	}
	text, err := yaml.Marshal(encryptionConfiguration{"apiserver.config.k8s.io/v1", "EncryptionConfiguration", []encryptedResources{{[]string{"secrets"}, providers}}})
	if r.Old {
		text = append([]byte(oldNote), text...)
	}
	return append([]byte("# written by kubeinit; kubeinit secrets rotate changes the keys\n"), text...), err
}

// decodeRing reads the file. No error repeats anything of it.
func decodeRing(text []byte) (r ring, err error) {
	wrong := errors.New("it is not as kubeinit writes it")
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
	if yaml.Unmarshal(text, &c) != nil || len(c.Resources) != 1 || len(c.Resources[0].Providers) != 2 {
		return r, wrong
	}
	for i, p := range c.Resources[0].Providers {
		if p.Secretbox == nil {
			r.Plain = i == 0
			continue
		}
		for _, k := range p.Secretbox.Keys {
			key := ringKey{secret: k.Secret}
			if n, err := fmt.Sscanf(k.Name, "key%d", &key.Number); n != 1 || err != nil || k.Secret == "" {
				return r, wrong
			}
			r.Keys = append(r.Keys, key)
		}
	}
	r.Old = bytes.Contains(text, []byte(oldNote))
	if len(r.Keys) == 0 || len(r.Keys) > 2 {
		return r, wrong
	}
	return r, nil
}

// Format prints nothing of the keys.
func (r ring) Format(s fmt.State, _ rune) { fmt.Fprintf(s, "%d keys", len(r.Keys)) }

// stage is how far a ring is: of two, the one with the higher turn is the later.
func (r ring) stage() int {
	newest := 0
	for _, k := range r.Keys {
		newest = max(newest, k.Number)
	}
	step := 0
	switch {
	case r.Plain: // the key is known
	case len(r.Keys) == 2 && r.Keys[0].Number < newest: // so is a second one
	case r.Old:
		step = 1
	default:
		step = 2
	}
	return newest*3 + step
}

// next is the ring after this one. The last turn stays.
func (r ring) next() ring {
	switch {
	case r.Plain:
		return ring{Keys: r.Keys, Old: true}
	case len(r.Keys) == 2 && r.Keys[0].Number < r.Keys[1].Number:
		return ring{Keys: []ringKey{r.Keys[1], r.Keys[0]}, Old: true}
	}
	return ring{Keys: r.Keys[:1]}
}

func newKey(random io.Reader, number int) (ringKey, error) {
	secret := make([]byte, 32)
	if _, err := io.ReadFull(random, secret); err != nil {
		return ringKey{}, fmt.Errorf("make a key: %w", err)
	}
	return ringKey{number, base64.StdEncoding.EncodeToString(secret)}, nil
}

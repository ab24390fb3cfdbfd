package backup

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"filippo.io/age"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
)

// EncryptedSecret is a recovery secret of the mesh, encrypted to the recipients of the backups. A control plane puts the
// secret into its scheduled backups, but cannot read it. The secret overrules the root CA, so no host may know the secret.
type EncryptedSecret struct {
	ID         string `json:"id"`         // a hash of the secret, which has 256 random bits
	Recipients string `json:"recipients"` // a hash of the public keys to which Age is encrypted; see hashRecipients
	Age        []byte `json:"age"`        // the secret, encrypted with age
}

// StoredSecrets returns the secrets in the schedules of the control planes that answer.
func StoredSecrets(ctx context.Context, planes []host.Host) []EncryptedSecret {
	var all []EncryptedSecret
	for _, h := range planes {
		var s Schedule
		text, err := h.ReadFile(ctx, ScheduleFile)
		if err != nil || json.Unmarshal(text, &s) != nil {
			continue
		}
		for _, secret := range s.MeshSecrets {
			if indexOf(all, secret.ID) < 0 {
				all = append(all, secret)
			}
		}
	}
	return all
}

func indexOf(all []EncryptedSecret, id string) int {
	return slices.IndexFunc(all, func(s EncryptedSecret) bool { return s.ID == id })
}

// EncryptSecrets encrypts secrets for the recipients, and returns them together with the stored secrets. A secret that is
// stored already is encrypted again only if the recipients have changed. All stored secrets stay, because another
// workstation may have added a newer secret. readable reports whether the recipients can read the last secret.
func EncryptSecrets(stored []EncryptedSecret, secrets, recipients []string) (all []EncryptedSecret, readable bool, err error) {
	to, err := age.ParseRecipients(strings.NewReader(strings.Join(recipients, "\n")))
	if err != nil {
		return nil, false, err
	}
	all = slices.Clone(stored)
	recipientsHash := hashRecipients(to)
	for _, secret := range secrets {
		id := fmt.Sprintf("%.16x", sha256.Sum256([]byte("kubeinit backup "+secret)))
		at := indexOf(all, id)
		if at < 0 {
			at = len(all)
			all = append(all, EncryptedSecret{})
		}
		if all[at].Recipients == recipientsHash {
			continue
		}
		var encrypted bytes.Buffer
		w, err := age.Encrypt(&encrypted, to...)
		if err != nil {
			return nil, false, err
		}
		_, err = io.WriteString(w, secret)
		if err := errors.Join(err, w.Close()); err != nil {
			return nil, false, err
		}
		all[at] = EncryptedSecret{ID: id, Recipients: recipientsHash, Age: encrypted.Bytes()}
	}
	readable = len(all) > 0 && all[len(all)-1].Recipients == recipientsHash
	return all, readable, nil
}

// decryptSecrets adds the encrypted secrets that keys can read to MeshSecrets. A restore works without the other secrets.
func (i *Info) decryptSecrets(keys []age.Identity) {
	for _, s := range i.EncryptedMeshSecrets {
		r, err := age.Decrypt(bytes.NewReader(s.Age), keys...)
		if err != nil {
			continue
		}
		if secret, err := io.ReadAll(r); err == nil && !slices.Contains(i.MeshSecrets, string(secret)) {
			i.MeshSecrets = append(i.MeshSecrets, string(secret))
		}
	}
}

package backup

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"filippo.io/age"

	"github.com/planetmesh/planetmesh/internal/system/outfile"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/ownership"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// stanzaType names the stanza of the age header that holds the hashes of the cluster's CA. A host without the private
// key can read the stanza, and age ignores stanzas of unknown types (c2sp.org/age).
const stanzaType = "kubeinit-ca"

// recipientsStanza names the stanza that holds the result of Destination.series.
const recipientsStanza = "kubeinit-recipients"

// previousVersions is the number of earlier backups or snapshots that stay beside a file that is written again and again.
const previousVersions = 7

// hashRecipients identifies a set of public keys.
func hashRecipients(to []age.Recipient) string {
	var keys []string
	for _, r := range to {
		keys = append(keys, fmt.Sprint(r))
	}
	slices.Sort(keys)
	return fmt.Sprintf("%x", sha256.Sum256([]byte(strings.Join(slices.Compact(keys), " "))))
}

// withOrigin is a recipient that adds both stanzas to its own stanzas.
type withOrigin struct {
	age.Recipient
	cas        []string
	recipients []string
}

// WrapWithLabels implements age.RecipientWithLabels, so that a post-quantum recipient keeps its label.
func (r withOrigin) WrapWithLabels(fileKey []byte) (stanzas []*age.Stanza, labels []string, err error) {
	if labelled, ok := r.Recipient.(age.RecipientWithLabels); ok {
		stanzas, labels, err = labelled.WrapWithLabels(fileKey)
	} else {
		stanzas, err = r.Wrap(fileKey)
	}
	return append(stanzas, &age.Stanza{Type: stanzaType, Args: r.cas}, &age.Stanza{Type: recipientsStanza, Args: r.recipients}), labels, err
}

// originReader is an identity that reads the stanza and decrypts nothing.
type originReader struct{ cas, recipients []string }

// Unwrap implements age.Identity.
func (r *originReader) Unwrap(stanzas []*age.Stanza) ([]byte, error) {
	for _, s := range stanzas {
		switch s.Type {
		case stanzaType:
			r.cas = s.Args
		case recipientsStanza:
			r.recipients = s.Args
		}
	}
	return nil, age.ErrIncorrectIdentity
}

// readHeader returns the stanzas of a backup. They are empty for any other file.
func readHeader(file string) originReader {
	var header originReader
	if f, err := os.Open(file); err == nil {
		defer f.Close()
		_, _ = age.Decrypt(f, &header) // fails always, because the identity decrypts nothing
	}
	return header
}

var errUnknownOrigin = errors.New("is encrypted to another key, so it is not known to be a backup of this cluster")

// readOrigin returns the hashes of a backup's CA. Backups of 0.3.0 lack the stanza, and need one of keys.
func readOrigin(r io.Reader, keys []age.Identity) ([]string, error) {
	var header originReader
	_, small, err := readFiles(r, append(slices.Clip(keys), &header))
	_, noKey := errors.AsType[*age.NoIdentityMatchError](err)
	switch {
	case err == nil && small["/"+infoName] != nil:
		return ownership.Hashes(small[ownership.CAFile]), nil
	case len(header.cas) > 0:
		return header.cas, nil
	case noKey:
		return nil, errUnknownOrigin
	}
	return nil, errors.New("is not a backup")
}

// Destination says where Save writes a backup.
type Destination struct {
	File       string
	Recipients []age.Recipient
	// Keys may decrypt an existing File. There may be none.
	Keys []age.Identity
	// KeepUnknown handles an existing age file of unknown origin: Save renames the file, and calls KeepUnknown with the
	// new name. If KeepUnknown is nil, Save refuses such a file.
	KeepUnknown func(name string)
	// KeyWasMissing says that the recipient was generated although File existed, as on a CI runner that discards its key.
	KeyWasMissing bool
	// MeshSecrets and EncryptedMeshSecrets become the fields of Info.
	MeshSecrets          []string
	EncryptedMeshSecrets []EncryptedSecret
	// AllowEmpty accepts a snapshot without the cluster's objects, which is otherwise etcd.ErrEmpty.
	AllowEmpty bool
}

// series names the sets of backups that a backup joins. A job that has a new key in every run thereby uses bounded disk
// space, and never deletes the backups for a key that was kept.
func (d Destination) series() []string {
	names := []string{hashRecipients(d.Recipients)}
	if d.KeyWasMissing {
		names = append(names, "generated")
	}
	return names
}

// Save writes a backup to a file. An existing file must be a backup of a cluster with the same CA, and stays as a previous
// version. Only newer backups of the same series supersede a previous version.
func Save(ctx context.Context, inv *inventory.Inventory, hosts map[string]host.Host, d Destination) (info Info, err error) {
	written := false
	err = outfile.Write(d.File, 0o600, func(old io.Reader) error {
		cas, err := readOrigin(old, d.Keys)
		keep := errors.Is(err, errUnknownOrigin) && d.KeepUnknown != nil
		switch {
		case err != nil && !keep:
			return err
		case !written:
			return nil
		case keep:
			return d.renameUnknown()
		case !ownership.SameCA(cas, info.cas):
			return errors.New("is the backup of a cluster with another CA")
		}
		return outfile.KeepPrevious(d.File)
	}, func(w io.Writer) (err error) {
		info, err = Write(ctx, inv, hosts, w, d)
		written = true
		return err
	})
	if err != nil {
		return info, err
	}
	return info, outfile.PrunePrevious(d.File, previousVersions, func(previous string) bool {
		header := readHeader(previous)
		return ownership.SameCA(header.cas, info.cas) && slices.ContainsFunc(d.series(), func(name string) bool { return slices.Contains(header.recipients, name) })
	})
}

func (d Destination) renameUnknown() error {
	name := d.File + ".old-" + strings.ToLower(rand.Text()[:8])
	if err := os.Rename(d.File, name); err != nil {
		return fmt.Errorf("cannot be renamed: %w", err)
	}
	d.KeepUnknown(name)
	return nil
}

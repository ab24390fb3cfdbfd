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

// Save must not replace or prune the backup of another cluster, but often has no private key with which to look into an
// old file. Each backup therefore states its origin in two extra entries (stanzas) of the age header. The header is
// readable without a key, and age ignores stanzas of unknown types (c2sp.org/age).

// caStanza names the stanza that holds the hashes of the cluster's CA.
const caStanza = "kubeinit-ca"

// seriesStanza names the stanza that holds the backup's series: the groups of backups among which Save prunes the oldest.
// See Destination.series.
const seriesStanza = "kubeinit-recipients"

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

// withOrigin wraps a recipient, and adds caStanza and seriesStanza to the stanzas of that recipient. age builds its header
// from the stanzas that the recipients return.
type withOrigin struct {
	age.Recipient
	caHashes []string
	series   []string
}

// WrapWithLabels implements age.RecipientWithLabels, so that a post-quantum recipient keeps its label.
func (r withOrigin) WrapWithLabels(fileKey []byte) (stanzas []*age.Stanza, labels []string, err error) {
	if labelled, ok := r.Recipient.(age.RecipientWithLabels); ok {
		stanzas, labels, err = labelled.WrapWithLabels(fileKey)
	} else {
		stanzas, err = r.Wrap(fileKey)
	}
	return append(stanzas, &age.Stanza{Type: caStanza, Args: r.caHashes}, &age.Stanza{Type: seriesStanza, Args: r.series}), labels, err
}

// originReader is an identity that decrypts nothing. age passes the stanzas of the header to each identity that it tries,
// and originReader records the arguments of caStanza and seriesStanza.
type originReader struct{ caHashes, series []string }

// Unwrap implements age.Identity.
func (r *originReader) Unwrap(stanzas []*age.Stanza) ([]byte, error) {
	for _, s := range stanzas {
		switch s.Type {
		case caStanza:
			r.caHashes = s.Args
		case seriesStanza:
			r.series = s.Args
		}
	}
	return nil, age.ErrIncorrectIdentity
}

// readHeader returns the arguments of a backup's caStanza and seriesStanza. They are empty for any other file.
func readHeader(file string) originReader {
	var header originReader
	if f, err := os.Open(file); err == nil {
		defer f.Close()
		_, _ = age.Decrypt(f, &header) // fails always, because the identity decrypts nothing
	}
	return header
}

var errUnknownOrigin = errors.New("is encrypted to another key, so it is not known to be a backup of this cluster")

// readOrigin returns the hashes of a backup's CA. It takes the CA from the archive if one of keys decrypts the backup, and
// otherwise from caStanza. Backups of 0.3.0 lack that stanza, so without their key the error is errUnknownOrigin.
func readOrigin(r io.Reader, keys []age.Identity) ([]string, error) {
	var header originReader
	_, contents, err := readFiles(r, append(slices.Clip(keys), &header))
	_, noKey := errors.AsType[*age.NoIdentityMatchError](err)
	switch {
	case err == nil && contents["/"+infoName] != nil:
		return ownership.Hashes(contents[ownership.CAFile]), nil
	case len(header.caHashes) > 0:
		return header.caHashes, nil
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

// series returns the names of the series to which a new backup belongs. Save prunes only backups that share a series with
// the new backup. Backups for the same recipients form a series, and so do all backups with KeyWasMissing.
// A job that has a new key in every run thereby uses bounded disk space, and never deletes the backups for a key that was kept.
func (d Destination) series() []string {
	names := []string{hashRecipients(d.Recipients)}
	if d.KeyWasMissing {
		names = append(names, "generated")
	}
	return names
}

// Save writes a backup to d.File. An existing file must be a backup of a cluster with the same CA, and stays as a previous
// version. Save then deletes the oldest previous versions beyond previousVersions, but counts only the backups that have
// the same CA and share a series with the new backup.
func Save(ctx context.Context, inv *inventory.Inventory, hosts map[string]host.Host, d Destination) (info Info, err error) {
	written := false
	// outfile.Write calls this guard for an existing file twice: before the backup is written, and just before the replacement.
	guard := func(old io.Reader) error {
		oldHashes, err := readOrigin(old, d.Keys)
		keepUnknown := errors.Is(err, errUnknownOrigin) && d.KeepUnknown != nil
		switch {
		case err != nil && !keepUnknown:
			return err
		case !written: // the cluster's CA is not known yet
			return nil
		case keepUnknown:
			return d.renameUnknown()
		case !ownership.SameCA(oldHashes, info.caHashes):
			return errors.New("is the backup of a cluster with another CA")
		}
		return outfile.KeepPrevious(d.File)
	}
	err = outfile.Write(d.File, 0o600, guard, func(w io.Writer) (err error) {
		info, err = Write(ctx, inv, hosts, w, d)
		written = true
		return err
	})
	if err != nil {
		return info, err
	}
	return info, outfile.PrunePrevious(d.File, previousVersions, func(previous string) bool {
		header := readHeader(previous)
		inSeries := func(name string) bool { return slices.Contains(header.series, name) }
		return ownership.SameCA(header.caHashes, info.caHashes) && slices.ContainsFunc(d.series(), inSeries)
	})
}

// renameUnknown moves the existing file to a random name beside it, and passes that name to KeepUnknown.
func (d Destination) renameUnknown() error {
	name := d.File + ".old-" + strings.ToLower(rand.Text()[:8])
	if err := os.Rename(d.File, name); err != nil {
		return fmt.Errorf("cannot be renamed: %w", err)
	}
	d.KeepUnknown(name)
	return nil
}

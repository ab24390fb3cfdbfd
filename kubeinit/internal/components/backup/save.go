package backup

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"filippo.io/age"

	"github.com/planetmesh/planetmesh/internal/outfile"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/ownership"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// stanzaType names the stanza of the age header that holds the hashes of the cluster's CA. A host without the private
// key can read the stanza, and age ignores stanzas of unknown types (c2sp.org/age).
const stanzaType = "kubeinit-ca"

// withOrigin is a recipient that adds the stanza to its own stanzas.
type withOrigin struct {
	age.Recipient
	cas []string
}

// WrapWithLabels implements age.RecipientWithLabels, so that a post-quantum recipient keeps its label.
func (r withOrigin) WrapWithLabels(fileKey []byte) (stanzas []*age.Stanza, labels []string, err error) {
	if labelled, ok := r.Recipient.(age.RecipientWithLabels); ok {
		stanzas, labels, err = labelled.WrapWithLabels(fileKey)
	} else {
		stanzas, err = r.Wrap(fileKey)
	}
	return append(stanzas, &age.Stanza{Type: stanzaType, Args: r.cas}), labels, err
}

// originReader is an identity that reads the stanza and decrypts nothing.
type originReader struct{ cas []string }

// Unwrap implements age.Identity.
func (r *originReader) Unwrap(stanzas []*age.Stanza) ([]byte, error) {
	for _, s := range stanzas {
		if s.Type == stanzaType {
			r.cas = s.Args
		}
	}
	return nil, age.ErrIncorrectIdentity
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
}

// Save writes a backup to a file. It replaces only a backup of a cluster with the same CA.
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
		return nil
	}, func(w io.Writer) (err error) {
		info, err = Write(ctx, inv, hosts, w, d.Recipients...)
		written = true
		return err
	})
	return info, err
}

func (d Destination) renameUnknown() error {
	name := d.File + ".old-" + strings.ToLower(rand.Text()[:8])
	if err := os.Rename(d.File, name); err != nil {
		return fmt.Errorf("cannot be renamed: %w", err)
	}
	d.KeepUnknown(name)
	return nil
}

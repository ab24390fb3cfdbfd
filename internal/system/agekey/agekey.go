// Package agekey reads and generates the age keys with which kubeinit and meshd encrypt their backups.
package agekey

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"filippo.io/age"

	"github.com/planetmesh/planetmesh/internal/system/outfile"
	"github.com/planetmesh/planetmesh/internal/text/plaintext"
)

// Read reads an age identity file, as age-keygen writes it.
func Read(file string) ([]age.Identity, error) {
	const maxSize = 16 << 20 // the limit of age
	text, err := plaintext.ReadFile(file, maxSize)
	if _, namesFile := errors.AsType[*fs.PathError](err); namesFile {
		return nil, err
	} else if err != nil {
		return nil, fmt.Errorf("%s is not an age identity file: %w", file, err)
	}
	keys, err := age.ParseIdentities(bytes.NewReader(text))
	if err != nil {
		return nil, fmt.Errorf("%s is not an age identity file: %w", file, err)
	}
	return keys, nil
}

// RecipientOf returns the public key of the first identity in a file. If the file does not exist, RecipientOf creates it
// with a new identity, and created is true.
func RecipientOf(file string) (to age.Recipient, created bool, err error) {
	keys, err := Read(file)
	if errors.Is(err, fs.ErrNotExist) {
		to, err = generate(file)
		return to, err == nil, err
	}
	if err != nil {
		return nil, false, err
	}
	switch key := keys[0].(type) {
	case *age.X25519Identity:
		return key.Recipient(), false, nil
	case *age.HybridIdentity:
		return key.Recipient(), false, nil
	}
	return nil, false, fmt.Errorf("%s: unsupported type of key", file)
}

// generate writes a new identity to a file, and returns the public key. It never replaces a file, because earlier backups
// would become unreadable.
func generate(file string) (age.Recipient, error) {
	key, err := age.GenerateX25519Identity()
	if err != nil {
		return nil, err
	}
	if err := os.MkdirAll(filepath.Dir(file), 0o700); err != nil {
		return nil, err
	}
	text := fmt.Appendf(nil, "# decrypts the backups of Planetmesh\n# public key: %s\n%s\n", key.Recipient(), key)
	return key.Recipient(), outfile.Create(file, text, 0o600)
}

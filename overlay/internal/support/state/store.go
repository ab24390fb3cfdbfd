// Package state reads and writes the state directory of a gateway: keys, certificate chain, sequence numbers and
// the last known time. Identity is the verified content of the directory. All writes go through Identity.Store (journal.go).
// docs/dev/protocol.md has the file formats.
//
// # Terms
//
//	commit      an atomic write of one or more files
package state

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"

	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// Package overlay exports and documents these errors.
var (
	ErrEmpty   = errors.New("no gateway in this state")
	ErrExists  = errors.New("state holds a gateway already")
	ErrCorrupt = errors.New("state file is damaged")
)

// Names of the files that several packages use. Names that end in .key hold secrets.
const (
	FileIdentity    = "identity.key"
	FileAuthority   = "authority.key"
	FileIssuer      = "issuer.key"
	FileGenesis     = "genesis"
	FileEpochs      = "epochs"
	FileDelegation  = "delegation"  // the delegation under which this gateway's certificate was issued
	FileCertificate = "certificate" // written last by Init and Join: without it the store holds no gateway
	FileIssuing     = "issuer.delegation"
	FileRecords     = "records"
	FileSeeds       = "seeds"
	FileRedeemer    = "redeemer"    // neither written nor read; a stored directory may have it
	FileExports     = "exports"     // the grants that strict has pinned
	FileSigners     = "signers"     // the issuers that may sign the ACL
	FileSignerLists = "signerlists" // the accepted versions of the signer lists of all organisations
	FileLedger      = "issuer.ledger"
	FilePolicy      = "policy"
	FileJoinPolicy  = "policy.joined" // the unverified policy in the reply to the join; the first start deletes it
	FileRevocations = "revocations"
	// FileExpiredRevocations has the revocations of identities that have expired, for as long as their certificates
	// could still be renewed. They are not replicated, but they stop a gateway that an issuer has renewed from an old backup.
	FileExpiredRevocations = "revocations.expired"
)

// File is a name in the store and its content.
type File struct {
	Name string
	Data []byte
}

// SaveFiles stores files in order and stops at the first error.
func SaveFiles(store meshtypes.Store, files ...File) error {
	for _, f := range files {
		if err := store.Save(f.Name, f.Data); err != nil {
			return err
		}
	}
	return nil
}

// LockEmpty locks a store that holds no gateway, or returns ErrExists. It first completes an interrupted commit, which may
// write or delete the certificate.
func LockEmpty(store meshtypes.Store) (unlock func() error, err error) {
	if unlock, err = store.Lock(); err != nil {
		return nil, err
	}
	j, err := openJournal(store)
	if err == nil {
		err = j.checkpoint()
	}
	if err == nil {
		_, err = store.Load(FileCertificate)
	}
	if errors.Is(err, fs.ErrNotExist) { // no certificate, and so no gateway
		return unlock, nil
	}
	if err == nil {
		err = ErrExists
	}
	return nil, errors.Join(err, unlock())
}

// LoadOptional reads a file, and returns nil without an error if the file does not exist.
func LoadOptional(store meshtypes.Store, name string) ([]byte, error) {
	b, err := store.Load(name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return b, err
}

// SaveList stores a list of byte strings. Each string is preceded by its length, in four bytes, big-endian.
func SaveList(store meshtypes.Store, name string, list [][]byte) error {
	return store.Save(name, EncodeList(list))
}

// EncodeList returns the file content that LoadList reads.
func EncodeList(list [][]byte) []byte {
	size := 0
	for _, item := range list {
		size += 4 + len(item)
	}
	b := make([]byte, 0, size)
	for _, item := range list {
		b = binary.BigEndian.AppendUint32(b, uint32(len(item)))
		b = append(b, item...)
	}
	return b
}

// LoadList reads what SaveList wrote. A missing file is an empty list.
func LoadList(store meshtypes.Store, name string) ([][]byte, error) {
	b, err := LoadOptional(store, name)
	if err != nil {
		return nil, err
	}
	var list [][]byte
	for len(b) > 0 {
		if len(b) < 4 || uint64(binary.BigEndian.Uint32(b)) > uint64(len(b)-4) {
			return nil, fmt.Errorf("%s: truncated: %w", name, ErrCorrupt)
		}
		end := 4 + int(binary.BigEndian.Uint32(b))
		list = append(list, b[4:end:end])
		b = b[end:]
	}
	return list, nil
}

// SaveJSON stores a small value in a form that an operator can read.
func SaveJSON[T any](store meshtypes.Store, name string, v T) error {
	b, err := json.MarshalIndent(v, "", "  ")
	if err != nil {
		return err
	}
	return store.Save(name, append(b, '\n'))
}

// LoadJSON reads a file into v. A missing file leaves v unchanged.
func LoadJSON[T any](store meshtypes.Store, name string, v *T) error {
	b, err := store.Load(name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	if err := json.Unmarshal(b, v); err != nil {
		return fmt.Errorf("%s: %w: %w", name, err, ErrCorrupt)
	}
	return nil
}

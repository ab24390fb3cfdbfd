package state

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"sync"
)

// Role says what a gateway does if a file of its store is damaged. A gateway should keep running after such damage, but the
// loss of a file must never admit a revoked member or open the ACL. So each file has a role that says what its loss means.
type Role string

// The roles. docs/reference/requirements.md explains them to operators.
const (
	// Essential files are keys and certificates. The gateway does not start if such a file is damaged and the gateway needs it.
	Essential Role = "essential"
	// Cache files may be lost, because their loss neither undoes a revocation nor opens the ACL.
	Cache Role = "cache"
	// Replicated files restrict access, and peers have their content. The gateway denies access until it has that content again.
	Replicated Role = "replicated"
	// Local files hold decisions that no peer has. The component that owns such a file says how the gateway runs without it.
	Local Role = "local"
)

// Roles has every file that package overlay keeps in a store.
var Roles = map[string]Role{
	FileIdentity:        Essential,
	fileLink:            Essential,
	fileWireGuard:       Essential,
	FileAuthority:       Essential,
	FileIssuer:          Essential,
	FileIssuing:         Essential,
	FileGenesis:         Essential,
	FileEpochs:          Essential,
	FileDelegation:      Essential,
	FileCertificate:     Essential,
	filePending:         Essential,
	"candidate.key":     Essential,
	"next-identity.key": Essential,
	"recovery":          Essential,

	FileRecords:    Cache,
	FileSeeds:      Cache,
	FileRedeemer:   Cache,
	FileJoinPolicy: Cache,
	fileSequence:   Cache,
	fileTime:       Cache,
	"peers":        Cache,
	"history":      Cache,
	"protected":    Cache,
	"audit":        Cache,
	"flows":        Cache,
	"handed-over":  Cache,

	FileRevocations:        Replicated,
	FileExpiredRevocations: Replicated,
	FileSignerLists:        Replicated,
	FilePolicy:             Replicated,
	fileInventory:          Replicated,

	FileLedger:           Local,
	FileExports:          Local,
	FileSigners:          Local,
	FileCompatibility:    Local,
	"issuer.leaves":      Local,
	"attached.revoked":   Local,
	"policy.lost":        Local,
	"policy.unconfirmed": Local,
	"policy.applying":    Local,
	"drained":            Local,
}

// FileCompatibility is left by release 0.6.0 if the gateway had the defaults of 0.4.0. The next start deletes it.
const FileCompatibility = "compatibility"

// fileInventory lets the gateway tell a lost Replicated file from a file that never existed. It also records a loss across
// restarts.
const fileInventory = "inventory"

// inventory is the content of fileInventory.
type inventory struct {
	Version int      `json:"version"`
	Stored  []string `json:"stored,omitempty"`  // the Replicated files that have existed
	Awaited []string `json:"awaited,omitempty"` // the files whose content is lost, whatever the store has under their names
}

const inventoryVersion = 1

// inventoried are the files whose absence is noticed.
var inventoried = []string{FileRevocations, FileSignerLists, FilePolicy}

// damage is the part of an Identity that knows the lost files.
type damage struct {
	mu        sync.Mutex // guards all below
	inventory inventory
	errs      map[string]error // the errors that Tolerate has accepted in this run, by file
}

// Tolerate decides whether the gateway can run although loading a file has failed with err, which may be nil. It returns err
// if the file is Essential or has no role. Otherwise it notes the damage and returns nil, and the caller goes on without the
// file. For a Replicated file, Awaits is true from then on, until Restored is called.
func (s *Identity) Tolerate(name string, err error) error {
	role, known := Roles[name]
	if err == nil || !known || role == Essential {
		return err
	}
	d := &s.damage
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.errs == nil {
		d.errs = make(map[string]error)
	}
	d.errs[name] = err
	if role != Replicated {
		return nil
	}
	// Besides the file itself, mark as lost whatever its loss puts in doubt.
	if name == fileInventory { // the lost inventory may have said that the revocations or the signer lists are incomplete
		s.awaitLocked(FileRevocations)
		name = FileSignerLists
	}
	s.awaitLocked(name)
	_, ledgerErr := s.Store.Load(FileLedger)
	issuerLacksLedger := ledgerErr != nil && s.clock.issuer
	if issuerLacksLedger && name != FilePolicy {
		s.awaitLocked(FileLedger) // the issuer begins a new ledger, which lacks the entries of the removed members
	}
	return nil
}

// awaitLocked records in the inventory that the content of a file is lost.
func (s *Identity) awaitLocked(name string) {
	if inv := &s.damage.inventory; !slices.Contains(inv.Awaited, name) {
		inv.Awaited = append(inv.Awaited, name)
		s.enqueueInventoryLocked()
	}
}

// enqueueInventoryLocked makes the inventory a part of the next commit, so that no file is replaced before its loss is stored.
func (s *Identity) enqueueInventoryLocked() {
	s.damage.inventory.Version = inventoryVersion
	b, _ := json.Marshal(s.damage.inventory) // a number and strings cannot fail
	s.journal.enqueue(File{fileInventory, b})
	s.journal.dirty.Fire()
}

// Damaged returns the errors that Tolerate has accepted in this run, by file.
func (s *Identity) Damaged() map[string]error {
	s.damage.mu.Lock()
	defer s.damage.mu.Unlock()
	return maps.Clone(s.damage.errs)
}

// Awaits reports whether the content of any of the named files is lost and not restored yet.
func (s *Identity) Awaits(names ...string) bool {
	s.damage.mu.Lock()
	defer s.damage.mu.Unlock()
	return slices.ContainsFunc(s.damage.inventory.Awaited, func(name string) bool { return slices.Contains(names, name) })
}

// Restored records that the gateway has the content of some lost files again.
// Call it after that content has been given to SaveSigned or SaveOrRetry.
func (s *Identity) Restored(names ...string) {
	s.damage.mu.Lock()
	defer s.damage.mu.Unlock()
	inv := &s.damage.inventory
	before := len(inv.Awaited)
	inv.Awaited = slices.DeleteFunc(inv.Awaited, func(name string) bool { return slices.Contains(names, name) })
	if len(inv.Awaited) < before {
		s.enqueueInventoryLocked()
	}
}

// UpdateInventory adds the files that have been written for the first time to the inventory. Flush stores the result.
func (s *Identity) UpdateInventory() {
	s.damage.mu.Lock()
	defer s.damage.mu.Unlock()
	inv := &s.damage.inventory
	for _, name := range inventoried {
		if slices.Contains(inv.Stored, name) {
			continue
		}
		if _, err := s.Store.Load(name); err == nil {
			inv.Stored = append(inv.Stored, name)
			s.enqueueInventoryLocked()
		}
	}
}

// loadInventory reads the inventory, and notes the files that have disappeared. The stores of releases up to 0.5.0
// have no inventory.
func (s *Identity) loadInventory() {
	var stored inventory
	err := LoadJSON(s.Store, fileInventory, &stored)
	if err == nil {
		s.damage.inventory = stored
	}
	_ = s.Tolerate(fileInventory, err) // the file is not essential
	for _, name := range inventoried {
		if !slices.Contains(stored.Stored, name) {
			continue
		}
		if _, err := s.Store.Load(name); errors.Is(err, fs.ErrNotExist) {
			_ = s.Tolerate(name, fmt.Errorf("%s: the file has disappeared: %w", name, ErrCorrupt)) // the file is not essential
		}
	}
}

package trustdb

import (
	"encoding/json"
	"sync"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
)

const filePeerKeys = "attached.revoked"

// PeerKeys has the revoked keys of this gateway's attached peers. Safe for concurrent use.
type PeerKeys struct {
	self *state.Identity

	saveMu sync.Mutex // keeps an older list from being written last
	mu     sync.Mutex // guards list
	list   record.PeerKeys
}

// OpenPeerKeys reads the revoked keys of attached peers. If their file is damaged, it takes the copy in this gateway's
// record of the last run, which lastOwn returns. If that record is missing too, OpenPeerKeys fails, because the next record
// would replace the list at the peers.
func OpenPeerKeys(self *state.Identity, lastOwn func() *record.Record) (*PeerKeys, error) {
	k := &PeerKeys{self: self}
	err := state.LoadJSON(self.Store, filePeerKeys, &k.list)
	if err == nil {
		return k, nil
	}
	last := lastOwn()
	if last == nil {
		return nil, err
	}
	k.list = last.PeerKeys
	k.save(k.list)
	return k, self.Tolerate(filePeerKeys, err)
}

// List returns the list for this gateway's record. Do not change it.
func (k *PeerKeys) List() record.PeerKeys {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.list
}

// Merge merges other into the list, and stores the result. other has new entries, or the entries of an earlier
// record of this gateway. A revocation takes effect even if the write fails, and the write is then retried.
func (k *PeerKeys) Merge(other record.PeerKeys) {
	k.saveMu.Lock()
	defer k.saveMu.Unlock()
	if !k.list.Lacks(other) {
		return
	}
	merged := k.list.Merge(other)
	k.save(merged)
	k.mu.Lock()
	defer k.mu.Unlock()
	k.list = merged
}

func (k *PeerKeys) save(list record.PeerKeys) {
	data, _ := json.Marshal(list)                                      // Marshal cannot fail on numbers.
	_ = k.self.SaveOrRetry(state.File{Name: filePeerKeys, Data: data}) // The status warns until the file is written.
}

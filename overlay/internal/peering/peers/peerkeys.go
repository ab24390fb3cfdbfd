package peers

import (
	"encoding/json"
	"sync"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
)

const filePeerKeys = "attached.revoked"

// peerKeys is the part of a Registry that has the revoked keys of this gateway's attached peers.
type peerKeys struct {
	saveMu sync.Mutex // keeps an older list from being written last
	mu     sync.Mutex // guards list
	list   record.PeerKeys
}

// PeerKeys returns the list for this gateway's record. Do not change it.
func (g *Registry) PeerKeys() record.PeerKeys {
	g.peerKeys.mu.Lock()
	defer g.peerKeys.mu.Unlock()
	return g.peerKeys.list
}

// MergePeerKeys merges other into the list, and stores the result. other has new entries, or the entries of an earlier
// record of this gateway. A revocation takes effect even if the write fails, and the write is then retried.
func (g *Registry) MergePeerKeys(other record.PeerKeys) {
	k := &g.peerKeys
	k.saveMu.Lock()
	defer k.saveMu.Unlock()
	if !k.list.Lacks(other) {
		return
	}
	merged := k.list.Merge(other)
	data, _ := json.Marshal(merged)                                    // Marshal cannot fail on numbers.
	_ = g.self.SaveOrRetry(state.File{Name: filePeerKeys, Data: data}) // The status warns until the file is written.
	k.mu.Lock()
	defer k.mu.Unlock()
	k.list = merged
}

package peers

import (
	"encoding/json"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
)

// revocationFiles say who is no member any more.
var revocationFiles = []string{state.FileRevocations, state.FileExpiredRevocations, state.FileSignerLists}

// AwaitsRevocations reports whether this gateway has lost revocations. Any peer may be revoked then, so no peer gets a
// tunnel (Table.States).
func (g *Registry) AwaitsRevocations() bool { return g.self.Awaits(revocationFiles...) }

// RevocationsRestored stores the revocations that peers have supplied, and ends AwaitsRevocations.
func (g *Registry) RevocationsRestored() {
	g.signerLists.mu.Lock()
	_ = g.self.SaveOrRetry(g.signerLists.current.Load().file()) // the status warns until it is written
	g.signerLists.mu.Unlock()

	g.saving.Lock()
	g.archiveSaved = g.archive.Digest()
	_ = g.self.SaveOrRetry( // the status warns until they are written
		state.File{Name: state.FileRevocations, Data: state.EncodeList(g.revocations.Raw())},
		state.File{Name: state.FileExpiredRevocations, Data: state.EncodeList(g.archive.Raw())},
	)
	g.saving.Unlock()

	g.self.Restored(append([]string{state.FileLedger}, revocationFiles...)...)
}

// LastOwn returns this gateway's record of the last run. It returns nil without such a record, and after Restore.
func (g *Registry) LastOwn() *record.Record {
	for _, raw := range g.stored {
		r, err := record.Decode(raw)
		if err != nil || r.Chain.Certificate.Identity != g.self.Certificate().Identity {
			continue
		}
		if r, err = record.Verify(g.self.Root, raw, r.Chain.Certificate.NotBefore); err == nil {
			return r
		}
	}
	return nil
}

// loadPeerKeys reads the revoked keys of attached peers. The last record repeats them. Without both copies it fails,
// because the next record would replace the list at the peers.
func (g *Registry) loadPeerKeys() error {
	err := state.LoadJSON(g.self.Store, filePeerKeys, &g.peerKeys.list)
	if err == nil {
		return nil
	}
	last := g.LastOwn()
	if last == nil {
		return err
	}
	g.peerKeys.list = last.PeerKeys
	data, _ := json.Marshal(last.PeerKeys)                             // only numbers
	_ = g.self.SaveOrRetry(state.File{Name: filePeerKeys, Data: data}) // the status warns until it is written
	return g.self.Tolerate(filePeerKeys, err)
}

// noteDamagedPolicy takes the stamp of a lost ACL from the last record, so that no older ACL of a peer ends the loss.
func (g *Registry) noteDamagedPolicy() {
	damaged := g.self.Damaged()
	if damaged[state.FilePolicy] == nil && damaged[fileLostPolicy] == nil {
		return
	}
	if last := g.LastOwn(); last != nil {
		g.noteOwnPolicy(last)
	}
}

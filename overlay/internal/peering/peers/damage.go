package peers

import (
	"encoding/json"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
)

// This file handles stored files that are damaged or lost. Peers supply the revocations again, and this gateway's own
// record of the last run supplies the revoked keys of attached peers and the stamp of the ACL.

// revocationFiles are the files that say which members are revoked.
var revocationFiles = []string{state.FileRevocations, state.FileExpiredRevocations, state.FileSignerLists}

// AwaitsRevocations reports whether this gateway has lost revocations. Any peer may be revoked then, so no peer gets a
// tunnel (Table.States).
func (g *Registry) AwaitsRevocations() bool { return g.self.Awaits(revocationFiles...) }

// RevocationsRestored stores the revocations that peers have supplied, and ends AwaitsRevocations.
func (g *Registry) RevocationsRestored() {
	g.signerLists.mu.Lock()
	_ = g.self.SaveOrRetry(g.signerLists.current.Load().file()) // The status warns until the file is written.
	g.signerLists.mu.Unlock()

	g.revocationsSaveMu.Lock()
	g.archiveSaved = g.archive.Digest()
	_ = g.self.SaveOrRetry( // The status warns until the files are written.
		state.File{Name: state.FileRevocations, Data: state.EncodeList(g.revocations.Raw())},
		state.File{Name: state.FileExpiredRevocations, Data: state.EncodeList(g.archive.Raw())},
	)
	g.revocationsSaveMu.Unlock()

	g.self.Restored(append([]string{state.FileLedger}, revocationFiles...)...)
}

// LastOwn returns this gateway's record of the last run. It returns nil without such a record, and after Restore.
func (g *Registry) LastOwn() *record.Record {
	for _, raw := range g.stored {
		r, err := record.Decode(raw)
		if err != nil || r.Chain.Certificate.Identity != g.self.Certificate().Identity {
			continue
		}
		// The certificate may have expired since the last run, so the record is verified at the start of the validity.
		if r, err = record.Verify(g.self.Root, raw, r.Chain.Certificate.NotBefore); err == nil {
			return r
		}
	}
	return nil
}

// loadPeerKeys reads the revoked keys of attached peers. If their file is damaged, loadPeerKeys takes the copy in this
// gateway's last record. If that record is missing too, loadPeerKeys fails, because the next record would replace the
// list at the peers.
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
	data, _ := json.Marshal(last.PeerKeys)                             // Marshal cannot fail on numbers.
	_ = g.self.SaveOrRetry(state.File{Name: filePeerKeys, Data: data}) // The status warns until the file is written.
	return g.self.Tolerate(filePeerKeys, err)
}

// noteDamagedPolicy marks the ACL of this gateway's last record as lost if a policy file is damaged. An older ACL from a
// peer then does not count as the repair.
func (g *Registry) noteDamagedPolicy() {
	damaged := g.self.Damaged()
	if damaged[state.FilePolicy] == nil && damaged[fileLostPolicy] == nil {
		return
	}
	if last := g.LastOwn(); last != nil {
		g.noteOwnPolicy(last)
	}
}

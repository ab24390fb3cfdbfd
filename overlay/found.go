package overlay

import (
	"encoding/json"
	"errors"
	"io/fs"
	"net/netip"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/trust"
)

// JoinSigned makes the first gateway of an organisation from a paper that is signed, for the
// JoinKey of this store. It needs no network.
func JoinSigned(store Store, p *Paper, first FirstGateway) (_ JoinResult, err error) {
	if err := p.complete(); err != nil {
		return JoinResult{}, err
	}
	unlock, err := lockEmpty(store)
	if err != nil {
		return JoinResult{}, err
	}
	defer func() { err = errors.Join(err, unlock()) }()
	return found(store, p.root, &trust.EnrolReply{Delegation: p.form.Signed}, p.form.Seeds, JoinOptions{First: first, Now: time.Now})
}

// found makes the key that has asked the issuing key; the gateway gets new ones.
func found(store Store, root *trust.Root, reply *trust.EnrolReply, seeds []netip.AddrPort, opts JoinOptions) (JoinResult, error) {
	d, err := trust.DecodeDelegation(reply.Delegation)
	if err != nil {
		return JoinResult{}, err
	}
	key, err := loadSigningKey(store, fileIdentity)
	if errors.Is(err, fs.ErrNotExist) || err == nil && publicOf(key) != d.Key {
		return JoinResult{}, errOtherKey
	}
	list, unwritten := json.Marshal(seeds)
	if err := errors.Join(err, unwritten); err != nil {
		return JoinResult{}, err
	}
	c, files, err := opts.First.certify(&issuer{store: store, root: root, key: key, delegation: d}, opts.Now())
	if err != nil {
		return JoinResult{}, err
	}
	return joined(root, c), saveTogether(store, append([]stateFile{
		{fileEpochs, encodeList(root.Epochs())}, {fileSeeds, list}, {fileRecords, encodeList(reply.Records)},
	}, files...)...)
}

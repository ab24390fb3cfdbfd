package enrol

import (
	"encoding/json"
	"errors"
	"io/fs"
	"net/netip"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/admission/ca"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// JoinSigned creates the first gateway of an organisation from a signed request for the PublicKey of this store.
// It needs no network.
func JoinSigned(store meshtypes.Store, r ca.SigningRequest, first meshtypes.FirstGateway) (_ meshtypes.JoinResult, err error) {
	if err := r.CheckSigned(); err != nil {
		return meshtypes.JoinResult{}, err
	}
	unlock, err := state.LockEmpty(store)
	if err != nil {
		return meshtypes.JoinResult{}, err
	}
	defer func() { err = errors.Join(err, unlock()) }()
	reply := &trust.EnrolReply{Delegation: r.Payload.Signed}
	return joinAsOrganisation(store, r.Root, reply, r.Payload.Seeds, meshtypes.JoinOptions{First: first, Now: time.Now})
}

// joinAsOrganisation creates the first gateway of an organisation from the delegation in a reply. The stored identity key,
// for which the delegation was requested, becomes the organisation's issuing key. The gateway gets new keys, which
// the issuing key certifies.
func joinAsOrganisation(
	store meshtypes.Store, root *trust.Root, reply *trust.EnrolReply, seeds []netip.AddrPort, opts meshtypes.JoinOptions,
) (meshtypes.JoinResult, error) {
	d, err := trust.DecodeDelegation(reply.Delegation)
	if err != nil {
		return meshtypes.JoinResult{}, err
	}
	key, err := state.LoadSigningKey(store, state.FileIdentity)
	missing := errors.Is(err, fs.ErrNotExist)
	differs := err == nil && state.PublicKey(key) != d.Key
	if missing || differs {
		return meshtypes.JoinResult{}, ca.ErrOtherKey
	}
	seedFile, badSeeds := json.Marshal(seeds)
	if err := errors.Join(err, badSeeds); err != nil {
		return meshtypes.JoinResult{}, err
	}
	c, files, err := ca.CertifyFirst(opts.First, ca.Config{Store: store, Root: root}, key, d, opts.Now())
	if err != nil {
		return meshtypes.JoinResult{}, err
	}
	return resultOf(root, c), state.SaveAtomic(store, append([]state.File{
		{Name: state.FileEpochs, Data: state.EncodeList(root.Epochs())},
		{Name: state.FileSeeds, Data: seedFile},
		{Name: state.FileRecords, Data: state.EncodeList(reply.Records)},
	}, files...)...)
}

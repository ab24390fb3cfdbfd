package ca

import (
	"cmp"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
)

// closedDocument returns the state files of a first document with policy.Closed, whose only signer is this issuer.
func (i *Issuer) closedDocument(gateway string, now time.Time) ([]state.File, error) {
	list := trust.SignerList{Signers: []trust.Signer{trust.NewSigner(i.delegation, gateway)}}
	signers, err := trust.SignerVersion{Delegation: i.delegation, List: list}.Sign(i.cfg.Root.ID(), i.key)
	if err != nil {
		return nil, err
	}
	text, err := new(policy.Closed()).Append("", cmp.Or(i.delegation.Organisation, i.cfg.Root.Genesis.Name))
	if err != nil {
		return nil, err
	}
	signed, err := i.SignPolicy(trust.Policy{Text: text, By: gateway, Time: now.Truncate(time.Second), Replaces: trust.Policy{}.History()})
	return []state.File{
		{Name: state.FileSignerLists, Data: state.EncodeList([][]byte{signers})},
		{Name: state.FilePolicy, Data: signed},
	}, err
}

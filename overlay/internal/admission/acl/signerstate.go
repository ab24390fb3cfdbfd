package acl

import (
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// signerState is the state of one issuing key, or of an entry of the file that names no known key. It follows from
// three facts: whether the signer list has the key, whether a gateway uses the key, and whether the file wants the key.
//
//	state     listed  used     wanted  apply                              warning of the status
//	signing   yes     yes      yes     -                                  -
//	expired   yes     expired  yes     -                                  -
//	unused    yes     no       yes     warns                              at each signer
//	dropped   yes     yes      no      revokes the key and its gateway    -
//	retired   yes     no       no      revokes the key                    -
//	joining   no      yes      yes     lists the key                      -
//	unlisted  no      yes      no      warns                              at each member
//	waiting   no      no       by name appoints the gateway, if it runs   -
//	unknown   no      no       by key  refuses the file                   -
//
// The status has no file to compare with. For its warnings, exactly the listed keys count as wanted.
type signerState int

const (
	signing signerState = iota
	expired
	unused
	dropped
	retired
	joining
	unlisted
	waiting
	unknown
)

// signerStatus is a key with its state.
type signerStatus struct {
	trust.Signer // has only Gateway if the state is waiting or unknown
	state        signerState
	issuer       *record.Record   // the gateway that uses the key; nil if no gateway does
	entry        meshtypes.Signer // the entry in the file, if the state is waiting or unknown
}

// signerFacts is a snapshot of the registry, from which the state of each key follows.
type signerFacts struct {
	list    trust.SignerList
	epoch   uint32           // of the root CA
	issuers []*record.Record // the issuers of this organisation
	expired []*record.Record // the issuers of this organisation whose certificates have expired
	members []*record.Record // all members of this organisation; a member without an issuing key may have replaced a signer
}

// entryOf returns the entry that the key of an issuer has in the signer list, or would get.
func (f signerFacts) entryOf(r *record.Record) (_ trust.Signer, listed bool) {
	if signer, ok := f.list.Signer(r.Chain.Delegation.IssuingKey()); ok {
		return signer, true
	}
	return trust.NewSigner(r.Chain.Delegation, r.Chain.Certificate.Gateway), false
}

// userOf returns the gateway among gateways that uses a key of a signer, or nil.
// A signer gets a new key under each root CA key, and all its keys have the same Signer.ID.
func (f signerFacts) userOf(signer trust.Signer, gateways []*record.Record) *record.Record {
	for _, r := range gateways {
		if entry, listed := f.entryOf(r); listed && entry.ID == signer.ID {
			return r
		}
	}
	return nil
}

// wants reports whether an issuer entry of a file refers to the key of signer.
//
// An entry has a gateway name, and optionally a key. An entry with a key refers to exactly that key.
// An entry without a key refers to the key that its gateway uses at present, and not to the key of a replaced machine.
// If no member has the name, such an entry refers to all keys with that name.
func (f signerFacts) wants(entry meshtypes.Signer, signer trust.Signer) bool {
	if entry.Gateway != signer.Gateway || entry.Key != "" {
		return namesSigner(entry, signer)
	}
	isNamed := func(r *record.Record) bool { return r.Chain.Certificate.Gateway == entry.Gateway }
	for _, r := range f.issuers {
		if current, _ := f.entryOf(r); current.Gateway == entry.Gateway && current.ID == signer.ID {
			return true
		}
	}
	return !slices.ContainsFunc(f.members, isNamed)
}

// states returns the state of each key, given the issuer entries of a file. The result has first the listed keys, then
// the keys of the issuers that are not listed, and last the entries that match no key.
func (f signerFacts) states(entries []meshtypes.Signer) (all []signerStatus) {
	active := f.list.Active()
	isWanted := func(signer trust.Signer) bool {
		return slices.ContainsFunc(entries, func(entry meshtypes.Signer) bool { return f.wants(entry, signer) })
	}
	for _, signer := range active {
		// An attacker with a stolen key may have listed the key of another issuer under the stolen issuer's name, or a key
		// of a future root CA. A key is therefore wanted if any of its listings is wanted, and a future key is always wanted.
		isWantedListing := func(other trust.Signer) bool { return other.IssuingKey == signer.IssuingKey && isWanted(other) }
		wanted := slices.ContainsFunc(active, isWantedListing) || signer.Epoch > f.epoch
		issuer := f.userOf(signer, f.issuers)
		all = append(all, signerStatus{
			Signer: signer,
			issuer: issuer,
			state:  listedState(wanted, issuer != nil, f.userOf(signer, f.expired) != nil),
		})
	}
	for _, r := range f.issuers {
		switch signer, listed := f.entryOf(r); {
		case listed: // The first loop has handled the key.
		case isWanted(signer):
			all = append(all, signerStatus{Signer: signer, issuer: r, state: joining})
		default:
			all = append(all, signerStatus{Signer: signer, issuer: r, state: unlisted})
		}
	}
	for _, entry := range entries {
		// An entry without a key is satisfied only by a key that a gateway uses.
		satisfiesEntry := func(s signerStatus) bool { return namesSigner(entry, s.Signer) && (entry.Key != "" || s.issuer != nil) }
		switch {
		case slices.ContainsFunc(all, satisfiesEntry): // The result already has the key of the entry.
		case entry.Key == "":
			all = append(all, signerStatus{Signer: trust.Signer{Gateway: entry.Gateway}, entry: entry, state: waiting})
		default:
			all = append(all, signerStatus{Signer: trust.Signer{Gateway: entry.Gateway}, entry: entry, state: unknown})
		}
	}
	return all
}

// listedState returns the state of a key that is in the signer list.
func listedState(wanted, used, usedByExpired bool) signerState {
	switch {
	case wanted && used:
		return signing
	case wanted && usedByExpired:
		return expired
	case wanted:
		return unused
	case used:
		return dropped
	}
	return retired
}

// present returns the state of each key when there is no file: exactly the listed keys count as wanted.
func (f signerFacts) present() []signerStatus { return f.states(issuersOf(f.list.Active())) }

// inState returns the keys that are in one of some states.
func inState(all []signerStatus, states ...signerState) []signerStatus {
	return slices.DeleteFunc(slices.Clone(all), func(s signerStatus) bool { return !slices.Contains(states, s.state) })
}

func signersOf(statuses []signerStatus) (signers []trust.Signer) {
	for _, s := range statuses {
		signers = append(signers, s.Signer)
	}
	return signers
}

// signerFacts reads the registry.
func (s *Service) signerFacts() signerFacts {
	registry := s.cfg.Registry
	isForeign := func(r *record.Record) bool { return !registry.SameOrganisation(r) }
	return signerFacts{
		list:    s.cfg.Signers.Own(),
		epoch:   s.cfg.Self.Root.Epoch(),
		issuers: registry.Issuers(),
		expired: slices.DeleteFunc(slices.Clone(registry.Expired()), func(r *record.Record) bool { return !r.Issues || isForeign(r) }),
		members: slices.DeleteFunc(registry.Members(), isForeign),
	}
}

package acl

import (
	"strings"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
)

// upgrades describes the gateways whose release is too old for a plan. Releases up to 0.4.0 do not know documents:
// they ignore the signers and the imports, and accept revoked issuing keys. The operator gets a warning about such gateways.
// Each string is a list of gateway names for that warning.
type upgrades struct {
	all         string // every gateway that needs an upgrade
	own         string // the gateways of this organisation
	mayRefuse   string // the gateways that may refuse the signature of this issuer
	revokedKeys bool   // the organisation has a revoked issuing key, which concerns the gateways of all organisations
}

func predatesDocuments(r *record.Record) bool { return r.Capabilities&record.FollowsDocument == 0 }

// neededUpgrades finds the gateways that cannot follow a plan, because their release does not know documents.
func (s *Service) neededUpgrades(plan Plan) (u upgrades) {
	registry := s.cfg.Registry
	ownAndOld := func(r *record.Record) bool { return registry.SameOrganisation(r) && predatesDocuments(r) }
	u.own = s.namesOf(ownAndOld)
	u.all = u.own
	u.revokedKeys = len(plan.revoked)+len(registry.SignerList().Revoked) > 0
	if u.revokedKeys {
		u.all = s.namesOf(predatesDocuments)
	}
	// An old strict gateway may refuse a policy from a later issuer, and then denies all new connections.
	signerChanges := plan.Signs && registry.Policy().By != s.cfg.Self.Certificate().Gateway
	if signerChanges && len(registry.Issuers()) > 1 {
		u.mayRefuse = s.namesOf(func(r *record.Record) bool { return ownAndOld(r) && r.Capabilities&record.HasLocalACL != 0 })
	}
	return u
}

// warning returns one warning that names the gateways and what they do until their upgrade, or no warning.
func (u upgrades) warning() []string {
	if u.all == "" {
		return nil
	}
	parts := []string{"these gateways run 0.4.0 or older, and need an upgrade: " + u.all}
	if u.revokedKeys {
		parts = append(parts, "they accept the certificates of a revoked issuing key")
	}
	if u.own != "" {
		parts = append(parts, "in this organisation they ignore issuers and imports, and enforce at most acl and default")
	}
	if u.mayRefuse != "" {
		parts = append(parts, "until the upgrade, apply the file on the oldest issuer, because an old strict gateway "+
			"denies all new connections after a later issuer has signed (this may affect "+u.mayRefuse+")")
	}
	return []string{strings.Join(parts, "; ")}
}

package ca

import (
	"bytes"
	"cmp"
	"crypto/ed25519"
	"encoding/hex"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// replyRecords limits the records in a reply. A few are enough to start with, and anti-entropy brings the rest.
const replyRecords = 4

// replyRoom is how many bytes a reply has for records and signer lists, beside the certificate chain. The policy gets what is left.
const replyRoom = 52 << 10

// Redeem answers the encrypted request of a machine that joins with a ticket. self is the gateway of this issuer.
// The reply, which may be a refusal, is encrypted too. admitted says that the request has spent a use of a ticket.
// policy is the signed policy for a new member of this organisation, or nil.
// An error means that the request cannot be answered at all.
//
// A reply can be lost, so a machine may repeat its request. The same identity is then admitted again without spending a use.
func (i *Issuer) Redeem(sealed []byte, self *state.Identity, policy []byte, now time.Time) (answer []byte, admitted bool, _ error) {
	req, err := i.openRequest(sealed, self)
	if err != nil {
		return nil, false, err
	}
	reply := refuse(errRemovedIssuer.Error())
	if !i.IsRevoked(self.Certificate().Identity) {
		reply, admitted = i.decide(req, now)
	}
	if isRefusal(reply) {
		i.cfg.Listener.TicketRefused(fmt.Sprintf("ticket %.4x: %s", req.TicketID[:], reply.Reason))
	}
	if reply.Status == trust.EnrolGranted { // Another organisation must not see the policy.
		reply.Policy = policy
	}
	answer, err = trust.SealReply(self.Mesh, req, sealed, reply)
	if err != nil && reply.Policy != nil { // A policy may be longer than a reply. The member then stays closed until it has fetched one.
		reply.Policy = nil
		answer, err = trust.SealReply(self.Mesh, req, sealed, reply)
	}
	return answer, admitted, err
}

// decide verifies a request and its ticket, certifies the new gateway, and tells the Listener if the request has spent a use.
// decide returns a certificate only after the ledger is on disk.
func (i *Issuer) decide(req *trust.EnrolRequest, now time.Time) (reply trust.EnrolReply, admitted bool) {
	id := hex.EncodeToString(req.TicketID[:])
	var before, after *ledgerTicket
	err := i.update(now, func(l *ledger) error {
		before = l.tickets.rows[id]
		reply = i.decideLocked(id, req, now)
		after = l.tickets.rows[id]
		if isRefusal(reply) {
			return errRefused
		}
		return nil
	})
	ticketSpent := before != after // Rows are immutable, so a use of the ticket replaces its row.
	switch {
	case errors.Is(err, errRefused):
		return reply, false
	case err != nil:
		return refuse(err.Error()), false
	case ticketSpent:
		admitted = true
		if c, err := trust.DecodeCertificate(reply.Certificate); err == nil {
			i.cfg.Listener.TicketRedeemed(meshtypes.Member{
				Gateway:   c.Gateway,
				Site:      c.Site,
				Prefixes:  c.Prefixes(),
				Ephemeral: c.Ephemeral,
				Leaf:      c.Leaf,
			}, after.Uses)
		} else {
			i.cfg.Listener.TicketRedeemed(meshtypes.Member{Gateway: after.Gateway, Site: after.Site}, after.Uses) // an organisation
		}
	}
	return reply, admitted
}

// isRefusal reports whether a reply refuses the request. Every reply that admits a gateway or an organisation has a delegation.
func isRefusal(reply trust.EnrolReply) bool { return reply.Delegation == nil }

// errRemovedIssuer says that peers would reject the certificates of this issuer.
var errRemovedIssuer = errors.New("the issuer was removed from the mesh; get a new ticket from another issuer")

// errRefused makes update discard the changes of a request that is refused.
var errRefused = errors.New("refused")

// decideLocked checks a request against the ticket with an ID, and returns a refusal or a new certificate.
// It redeems a ticket for one permanent gateway itself. admitLocked and admitOrganisationLocked redeem the other kinds.
func (i *Issuer) decideLocked(id string, req *trust.EnrolRequest, now time.Time) trust.EnrolReply {
	l := i.ledger
	entry := l.tickets.rows[id]
	if entry == nil || !i.redeemsLocked(entry) || l.invalidated(entry) {
		return trust.EnrolReply{
			Status: trust.EnrolUnknownTicket,
			Reason: "the issuer does not know this ticket: " +
				"the ticket was cancelled or expired long ago, its issuer was removed, or the ledger was reset",
		}
	}
	// The refusals below reveal the state of the ticket, so the sender must first prove that it has the ticket's seed and the identity key.
	if err := req.Verify(i.cfg.Root.ID(), ed25519.PublicKey(entry.Key)); err != nil {
		return refuse("invalid signature")
	}
	if entry.Bound != nil && !bytes.Equal(entry.Bound, req.Identity[:]) {
		return refuse("the ticket is bound to another identity")
	}
	if !entry.plain() {
		return i.admitLocked(id, entry, req, now)
	}
	if by := entry.Identity; by != nil && !bytes.Equal(by, req.Identity[:]) {
		return trust.EnrolReply{Status: trust.EnrolUsed, Reason: fmt.Sprintf("used by %s at %s",
			trust.IDOf(i.cfg.Root.ID(), trust.IdentityKey(by)).Short(), entry.Redeemed.UTC().Format(time.DateTime))}
	}
	if c, err := trust.DecodeCertificate(entry.Certificate); err == nil && !NotYetValid(c, now) {
		return i.grantReply(entry.Certificate) // the reply was lost: the same identity gets the same certificate
	}
	if entry.Certificate == nil && now.After(entry.Expiry) {
		return expired(entry, now)
	}
	if entry.SitePrefix != "" {
		return i.admitOrganisationLocked(id, entry, req.Identity, now)
	}
	prefixErr := i.checkFreeLocked(entry.Site, entry.Prefixes, now)
	roleErr := i.checkRolesLocked(nil, entry.Roles, now)
	if err := cmp.Or(prefixErr, roleErr); err != nil {
		return refuse(err.Error())
	}
	chain, err := i.certifyLocked(certifyRequest{
		gateway: entry.Gateway, site: entry.Site, prefixes: entry.Prefixes, identity: req.Identity,
		relay: entry.Relay, roles: entry.Roles, ticket: req.TicketID, address: i.inheritedAddressLocked(entry),
	}, now)
	if err != nil {
		return refuse(err.Error())
	}
	l.tickets.merge(id, &ledgerTicket{Identity: req.Identity[:], Redeemed: now.UTC(), Certificate: chain.Certificate.Raw()})
	return i.grantReply(chain.Certificate.Raw())
}

// admitOrganisationLocked redeems the ticket of an organisation: the key of the request becomes its issuing key.
func (i *Issuer) admitOrganisationLocked(id string, t *ledgerTicket, issuing trust.IdentityKey, now time.Time) trust.EnrolReply {
	if t.Certificate == nil { // For an organisation, this field has the delegation. A repeated request gets the stored delegation.
		d, err := i.delegateLocked(t, issuing, now)
		if err != nil {
			return refuse(err.Error())
		}
		i.ledger.tickets.merge(id, &ledgerTicket{Identity: issuing[:], Redeemed: now.UTC(), Certificate: d.Raw()})
		i.ledger.organisations.merge(t.Site, organisation{t.SitePrefix, t.Prefixes})
	}
	reply := i.grantReply(nil)
	reply.Status = trust.EnrolDelegated
	reply.Delegation = i.ledger.tickets.rows[id].Certificate
	return reply
}

// grantReply returns the reply that admits a gateway with a certificate. The reply also has the signer lists, and a few
// records with which the gateway starts.
func (i *Issuer) grantReply(certificate []byte) trust.EnrolReply {
	signers, err := i.signersForReply()
	if err != nil {
		return refuse(err.Error())
	}
	reply := trust.EnrolReply{Status: trust.EnrolGranted, Delegation: i.delegation.Raw(), Certificate: certificate, Signers: signers}
	room := replyRoom - len(bytes.Join(signers, nil))
	// The records of issuers come first. A strict gateway of 0.6.0 accepts ACLs from the issuers that it starts with.
	var issuers, others []*record.Record
	for _, r := range i.unrevoked(i.gatewayRecords()) {
		if r.Issues && r.Chain.Delegation.SameOrganisation(i.delegation) {
			issuers = append(issuers, r)
		} else {
			others = append(others, r)
		}
	}
	for _, r := range append(issuers, others...) {
		if len(reply.Records) < replyRecords && len(r.Raw) <= room {
			room -= len(r.Raw)
			reply.Records = append(reply.Records, r.Raw)
		}
	}
	return reply
}

func expired(t *ledgerTicket, now time.Time) trust.EnrolReply {
	return trust.EnrolReply{Status: trust.EnrolExpired, Reason: fmt.Sprintf("ended %s, it is %s here",
		t.Expiry.UTC().Format(time.DateTime), now.UTC().Format(time.DateTime))}
}

func refuse(reason string) trust.EnrolReply {
	return trust.EnrolReply{Status: trust.EnrolRefused, Reason: reason}
}

// inheritedAddressLocked returns the pool address of the gateway that a ticket replaces, if the ticket grants that address.
// The new machine takes over the address. Otherwise the result is the zero prefix.
func (i *Issuer) inheritedAddressLocked(t *ledgerTicket) netip.Prefix {
	for _, r := range i.records() {
		if c := r.Chain.Certificate; c.Gateway == t.Gateway && slices.Contains(t.Prefixes, c.Address) {
			return c.Address
		}
	}
	return netip.Prefix{}
}

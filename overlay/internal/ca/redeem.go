package ca

import (
	"bytes"
	"crypto/ed25519"
	"encoding/hex"
	"fmt"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/state"
	"github.com/planetmesh/planetmesh/overlay/internal/trust"
)

// replyRecords limits the records in a reply. A few are enough to start with, anti-entropy brings the rest, and
// 4 × 8 KiB fit the message.
const replyRecords = 4

// Redeem answers an encrypted enrolment request for the gateway self. The reply, which may be a refusal, is encrypted
// too. An error means that the request cannot be answered at all.
func (i *Issuer) Redeem(sealed []byte, self *state.Identity, now time.Time) ([]byte, error) {
	req, err := trust.OpenRequest(self.Mesh, self.Keys.Link, sealed)
	if err != nil {
		return nil, err
	}
	reply := i.decide(req, now)
	if reply.Delegation == nil {
		i.cfg.Listener.TicketRefused(fmt.Sprintf("ticket %.4x: %s", req.TicketID[:], reply.Reason))
	}
	return trust.SealReply(self.Mesh, req, sealed, reply)
}

// decide verifies a request and its ticket, and certifies the new gateway.
func (i *Issuer) decide(req *trust.EnrolRequest, now time.Time) trust.EnrolReply {
	i.mu.Lock()
	defer i.mu.Unlock()
	entry, ok := i.ledger.Tickets[hex.EncodeToString(req.TicketID[:])]
	if !ok {
		return trust.EnrolReply{Status: trust.EnrolVoid, Reason: "the issuer does not know this ticket: its ledger was reset, or the ticket expired long ago or was cancelled"}
	}
	// Only the holder of the ticket's seed and of the identity key learns more.
	if err := req.Verify(i.cfg.Root.ID(), ed25519.PublicKey(entry.Key)); err != nil {
		return refuse("invalid signature")
	}
	if entry.Bound != nil && !bytes.Equal(entry.Bound, req.Identity[:]) {
		return refuse("the ticket is bound to another identity")
	}
	if by, at := i.usedBy(entry, req.TicketID); by != nil && !bytes.Equal(by, req.Identity[:]) {
		return trust.EnrolReply{Status: trust.EnrolUsed, Reason: fmt.Sprintf("used by %s at %s",
			trust.IDOf(i.cfg.Root.ID(), trust.IdentityKey(by)).Short(), at.UTC().Format(time.DateTime))}
	}
	if c, err := trust.DecodeCertificate(entry.Certificate); err == nil && !NotYetValid(c, now) {
		return i.grant(entry.Certificate) // the reply was lost: the same identity gets the same certificate
	}
	if entry.Certificate == nil && now.After(entry.Expiry) {
		return trust.EnrolReply{Status: trust.EnrolExpired, Reason: fmt.Sprintf("ended %s, it is %s here",
			entry.Expiry.UTC().Format(time.DateTime), now.UTC().Format(time.DateTime))}
	}
	if entry.SitePrefix != "" {
		return i.admitOrganisationLocked(entry, req.Identity, now)
	}
	if err := i.checkFreeLocked(entry.Site, entry.Prefixes, now); err != nil {
		return refuse(err.Error())
	}
	chain, err := i.certifyLocked(certifyRequest{
		gateway: entry.Gateway, site: entry.Site, prefixes: entry.Prefixes, identity: req.Identity,
		relay: entry.Relay, ticket: req.TicketID,
	}, now, entry)
	if err != nil {
		return refuse(err.Error())
	}
	i.cfg.Listener.TicketRedeemed(entry.Gateway, entry.Site)
	return i.grant(chain.Certificate.Raw())
}

// admitOrganisationLocked redeems the ticket of an organisation: the key of the request becomes its issuing key.
func (i *Issuer) admitOrganisationLocked(t *ledgerTicket, key trust.IdentityKey, now time.Time) trust.EnrolReply {
	if t.Certificate == nil {
		d, err := i.delegateLocked(t, key, now)
		if err != nil {
			return refuse(err.Error())
		}
		t.Identity, t.Redeemed, t.Certificate = key[:], now, d.Raw()
		i.cfg.Listener.TicketRedeemed(t.Gateway, t.Site)
	}
	if err := i.ledger.save(i.cfg.Store); err != nil {
		return refuse(err.Error())
	}
	reply := i.grant(nil)
	reply.Status, reply.Delegation = trust.EnrolDelegated, t.Certificate
	return reply
}

// usedBy returns the identity that redeemed a ticket: from the ledger or, if that was restored from a backup, from
// a certificate that names the ticket.
func (i *Issuer) usedBy(entry *ledgerTicket, id [16]byte) (identity []byte, at time.Time) {
	if entry.Identity != nil {
		return entry.Identity, entry.Redeemed
	}
	for _, r := range i.records() {
		if c := r.Chain.Certificate; c.Ticket == id {
			return c.Identity[:], c.NotAfter.Add(-CertificateLifetime)
		}
	}
	return nil, time.Time{}
}

func (i *Issuer) grant(certificate []byte) trust.EnrolReply {
	reply := trust.EnrolReply{Status: trust.EnrolGranted, Delegation: i.delegation.Raw(), Certificate: certificate}
	for _, r := range i.unrevokedRecords() {
		if len(reply.Records) < replyRecords {
			reply.Records = append(reply.Records, r.Raw)
		}
	}
	return reply
}

func refuse(reason string) trust.EnrolReply {
	return trust.EnrolReply{Status: trust.EnrolRefused, Reason: reason}
}

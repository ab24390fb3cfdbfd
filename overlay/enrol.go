package overlay

import (
	"bytes"
	"crypto/ed25519"
	"encoding/hex"
	"fmt"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/trust"
)

// redeem answers a sealed enrolment request that was made for this gateway. The
// answer is sealed too, whatever it says; an error means that there is nobody
// to answer.
func (i *issuer) redeem(sealed []byte, self *self, now time.Time) ([]byte, error) {
	req, err := trust.OpenRequest(self.mesh, self.keys.link, sealed)
	if err != nil {
		return nil, err
	}
	reply := i.judge(req, now)
	if reply.Delegation == nil && i.refused != nil {
		i.refused(fmt.Sprintf("ticket %.4x: %s", req.TicketID[:], reply.Reason))
	}
	return trust.SealReply(self.mesh, req, sealed, reply)
}

// judge decides about a request whose signatures are still to be checked.
func (i *issuer) judge(req *trust.EnrolRequest, now time.Time) trust.EnrolReply {
	i.mu.Lock()
	defer i.mu.Unlock()
	id := hex.EncodeToString(req.TicketID[:])
	entry, ok := i.ledger.Tickets[id]
	if !ok {
		return trust.EnrolReply{Status: trust.EnrolVoid, Reason: "the redeemer does not know this ticket: its ledger began anew, or the ticket is long over or was cancelled"}
	}
	// Only the holder of the ticket's seed and of the identity key gets an answer
	// that says more.
	if err := req.Verify(i.root.ID(), ed25519.PublicKey(entry.Key)); err != nil {
		return trust.EnrolReply{Status: trust.EnrolRefused, Reason: "signature does not hold"}
	}
	if entry.Bound != nil && !bytes.Equal(entry.Bound, req.Identity[:]) {
		return trust.EnrolReply{Status: trust.EnrolRefused, Reason: "the ticket is bound to another identity"}
	}
	if by, at := i.redeemer(entry, req.TicketID); by != nil && !bytes.Equal(by, req.Identity[:]) {
		return trust.EnrolReply{Status: trust.EnrolUsed, Reason: fmt.Sprintf("used by %s at %s",
			trust.IDOf(i.root.ID(), trust.IdentityKey(by)).Short(), at.UTC().Format(time.DateTime))}
	}
	if c, err := trust.DecodeCertificate(entry.Certificate); err == nil && !early(c, now) {
		// The reply was lost on the way: the same identity gets the same again.
		return i.granted(entry.Certificate)
	}
	if entry.Certificate == nil && now.After(entry.Expiry) {
		return trust.EnrolReply{Status: trust.EnrolExpired, Reason: fmt.Sprintf("ended %s, it is %s here",
			entry.Expiry.UTC().Format(time.DateTime), now.UTC().Format(time.DateTime))}
	}
	if entry.SitePrefix != "" {
		return delegator{i}.judge(entry, req.Identity, now)
	}
	if err := i.overlap(entry.Site, entry.Prefixes, now); err != nil {
		return trust.EnrolReply{Status: trust.EnrolRefused, Reason: err.Error()}
	}
	chain, err := i.certifyLocked(certifyRequest{
		gateway: entry.Gateway, site: entry.Site, prefixes: entry.Prefixes, identity: req.Identity,
		relay: entry.Relay, ticket: req.TicketID,
	}, now, func(c *trust.Certificate) {
		entry.Identity, entry.Redeemed, entry.Certificate = req.Identity[:], now, c.Raw()
	})
	if err != nil {
		return trust.EnrolReply{Status: trust.EnrolRefused, Reason: err.Error()}
	}
	if i.redeemed != nil {
		i.redeemed(entry.Gateway, entry.Site)
	}
	return i.granted(chain.Certificate.Raw())
}

// redeemer says who redeemed a ticket: by the ledger, or, if that was restored
// from a backup and has forgotten, by a stored certificate that names it.
func (i *issuer) redeemer(entry *ledgerTicket, id [16]byte) (identity []byte, at time.Time) {
	if entry.Identity != nil {
		return entry.Identity, entry.Redeemed
	}
	for _, r := range i.known() {
		if c := r.Chain.Certificate; c.Ticket == id {
			return c.Identity[:], c.NotAfter.Add(-certificateLifetime)
		}
	}
	return nil, time.Time{}
}

func (i *issuer) granted(certificate []byte) trust.EnrolReply {
	reply := trust.EnrolReply{Status: trust.EnrolGranted, Delegation: i.delegation.Raw(), Certificate: certificate}
	for _, r := range i.standing() {
		if len(reply.Records) < enrolRecords {
			reply.Records = append(reply.Records, r.Raw)
		}
	}
	return reply
}

// enrolRecords bounds how many records a reply carries: a few are enough to
// begin with, the rest follows by anti-entropy, and 4 × 8 KiB fit the message.
const enrolRecords = 4

package ca

import (
	"bytes"
	"crypto/ecdh"
	"crypto/rand"
	"encoding/hex"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state/statetest"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// standby returns an issuer with a ledger of its own, which has merged that of f.
func (f *founder) standby() *founder {
	other := &founder{t: f.t, local: f.local, now: f.now}
	other.Issuer = New(Config{
		Store: new(statetest.Store), Root: f.local.Self.Root, Registry: f.local.Registry, Listener: other,
		Revocations: f.local.Revocations, Signers: f.local.Signers,
	}, f.key, f.delegation, nil)
	other.mergeFrom(f)
	return other
}

func (f *founder) mergeFrom(other *founder) {
	statetest.Must(f.Merge(statetest.Must(other.Page(FirstPage))))
}

func TestEachSideOfAPartitionSpendsTheRemainingUsesOnOtherSlots(t *testing.T) {
	f := newFounder(t)
	ticket := f.ticketFor(ci(3, "10.200.0.0/24"))
	f.wantJoin(ticket, "ci-1 [10.200.0.1/32]")
	other := f.standby()
	other.wantJoin(ticket, "ci-254 [10.200.0.254/32]")
	other.wantJoin(ticket, "ci-253 [10.200.0.253/32]")
	other.wantNoJoin("a fourth use", ticket, trust.EnrolUsed)
	f.wantJoin(ticket, "ci-2 [10.200.0.2/32]")
	f.mergeFrom(other)
	f.wantNoJoin("after the partition", ticket, trust.EnrolUsed)
}

func TestStandbyRefuses(t *testing.T) {
	f := newFounder(t)
	ticket := f.ticketFor(ci(trust.UnlimitedUses, "10.200.0.0/24"))
	once := f.ticketFor(meshtypes.TicketRequest{Site: "job", Ephemeral: true})
	permanent := f.ticketFor(meshtypes.TicketRequest{Site: "lan", Uses: 2})
	cancelled := f.ticketFor(meshtypes.TicketRequest{Site: "web", Uses: 2, Ephemeral: true})
	statetest.Must(f.CancelTicket(hex.EncodeToString(cancelled.Parsed.ID[:])))
	other := f.standby()
	other.wantNoJoin("a ticket for one use", once, trust.EnrolUnknownTicket)
	other.wantNoJoin("a ticket for permanent members", permanent, trust.EnrolUnknownTicket)
	other.wantNoJoin("a cancelled ticket", cancelled, trust.EnrolUnknownTicket)

	forged := *once.Parsed
	forged.ID = ticket.Parsed.ID
	forged.RedeemerLink = ticket.Parsed.RedeemerLink
	other.wantNoJoin("the secret of another ticket", Ticket{Parsed: &forged}, trust.EnrolRefused)

	other.now = f.now.Add(DefaultTicketTTL + time.Minute)
	other.wantNoJoin("an expired ticket", ticket, trust.EnrolExpired)
	other.now = f.now
	other.ledger.members.merge(originOf(f.local.Self.Certificate()), &member{Removed: 1, Ended: f.now})
	other.wantNoJoin("the ticket of a removed issuer", ticket, trust.EnrolUnknownTicket)
}

func TestStandbyGetsTheKeyThatItsRowLacks(t *testing.T) {
	f := newFounder(t)
	other := f.standby()
	ticket := f.ticketFor(ci(2, "10.200.0.0/24"))
	other.wantNoJoin("an owner that has forgotten the ticket", ticket, trust.EnrolUnknownTicket)
	sealed := statetest.Must(trust.SealRequest(ticket.Parsed, newKeys().Identity, statetest.Must(ecdh.X25519().GenerateKey(rand.Reader))))
	self := newFounder(t).local.Self // has other keys than the owner of the ticket
	self.Mesh = f.local.Self.Mesh
	withoutKeys := bytes.ReplaceAll(statetest.Must(f.Page(FirstPage)), []byte(`"standby"`), []byte(`"unknown"`))
	statetest.Must(other.Merge(withoutKeys))
	if _, _, err := other.Redeem(sealed, self, nil, f.now); err == nil || other.IsStandby(sealed) {
		t.Error("an issuer without the key has read the request")
	}
	other.mergeFrom(f)
	statetest.Must(other.Merge(withoutKeys))
	if _, admitted, err := other.Redeem(sealed, self, nil, f.now); !admitted {
		t.Errorf("not admitted: %v", err)
	}
}

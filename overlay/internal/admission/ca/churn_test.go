package ca

import (
	"crypto/ed25519"
	"crypto/rand"
	"encoding/hex"
	"fmt"
	"runtime"
	"slices"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state/statetest"
)

const joinsPerDay = 1000

// BenchmarkYearOfEphemeralJoins is make bench-ephemeral. Every member announces a record; every tenth stops cleanly,
// every tenth renews once, and the others are killed. The joins of the two measured days are complete; the others
// skip the encryption and the signatures of the request, which leave no state and take most of the time.
func BenchmarkYearOfEphemeralJoins(b *testing.B) {
	f := newFounder(b).followClock()
	req := ci(trust.UnlimitedUses, "10.200.0.0/24")
	req.TTL = 366 * 24 * time.Hour
	ticket := f.ticketFor(req)
	var measured [][3]float64
	for day := 1; day <= 365; day++ {
		if day%15 == 0 { // the issuer's own certificate
			chain := statetest.Must(f.Renew(f.local.Self.Chain(), f.now))
			statetest.Must(0, f.local.Self.Adopt(chain.Delegation.Raw(), chain.Certificate.Raw()))
		}
		complete := day == 7 || day == 365
		if took := f.churn(ticket, complete); complete {
			measured = append(measured, [3]float64{f.stateSize(), heapSize(), float64(took.Microseconds())})
		}
	}
	fmt.Printf("%d joins\n%-16s %10s %10s %6s\n", f.Tickets()[0].Joins, "", "day 7", "day 365", "ratio")
	for n, what := range []string{"state, bytes", "heap, bytes", "median join, µs"} {
		first, last := measured[0][n], measured[1][n]
		if fmt.Printf("%-16s %10.0f %10.0f %6.2f\n", what, first, last, last/first); last > 2*first {
			b.Errorf("%s: more than twice as much after a year", what)
		}
	}
}

// churn runs one day and returns the median time of a join.
func (f *founder) churn(ticket Ticket, complete bool) time.Duration {
	var took []time.Duration
	for n := range joinsPerDay {
		f.elapse(24*time.Hour/joinsPerDay, true)
		_, identity, err := ed25519.GenerateKey(rand.Reader)
		r, begun := &runner{keys: state.Keys{Identity: statetest.Must(identity, err)}}, time.Now()
		if complete {
			_, r.chain = f.redeem(ticket, r.keys)
		} else {
			r.chain = f.admit(ticket, state.PublicKey(identity))
		}
		took = append(took, time.Since(begun))
		statetest.Must(0, f.announce(r, runs))
		switch n % 10 {
		case 0:
			statetest.Must(0, f.announce(r, leaves))
		case 5:
			r.chain = statetest.Must(f.Renew(r.chain, f.now))
			statetest.Must(0, f.announce(r, runs))
		}
		f.calls.Take()
		f.local.Calls.Take()
	}
	slices.Sort(took)
	return took[len(took)/2]
}

// admit is Redeem for a request that is decrypted and verified.
func (f *founder) admit(ticket Ticket, identity trust.IdentityKey) trust.Chain {
	var reply trust.EnrolReply
	id := hex.EncodeToString(ticket.Parsed.ID[:])
	statetest.Must(0, f.update(f.now, func(l *ledger) error {
		reply = f.admitLocked(id, l.tickets.rows[id], &trust.EnrolRequest{TicketID: ticket.Parsed.ID, Identity: identity}, f.now)
		return nil
	}))
	if reply.Status != trust.EnrolGranted {
		f.t.Fatal(reply.Reason)
	}
	return trust.Chain{Delegation: f.delegation, Certificate: statetest.Must(trust.DecodeCertificate(reply.Certificate))}
}

// stateSize saves what a running issuer saves, and returns the size of all files.
func (f *founder) stateSize() float64 {
	statetest.Must(0, f.local.Registry.Save())
	statetest.Must(0, f.local.Report.AuditSaver().Save())
	return float64(f.local.Store.Size())
}

func heapSize() float64 {
	var m runtime.MemStats
	runtime.GC()
	runtime.GC() // empties the pools
	runtime.ReadMemStats(&m)
	return float64(m.HeapAlloc)
}

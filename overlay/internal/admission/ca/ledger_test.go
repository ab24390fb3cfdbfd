package ca

import (
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/declared"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state/statetest"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

const day = 24 * time.Hour

// randomRows draws from few values, so that rows of two calls often collide.
func randomRows(r *rand.Rand) rows {
	small := func() uint32 { return r.Uint32N(3) }
	at := func() time.Time { return time.Unix(int64(small()), 0).UTC() }
	name := func() string { return fmt.Sprint("n", small()) }
	prefix := func() netip.Prefix {
		return netip.PrefixFrom(netip.AddrFrom4([4]byte{10, byte(small())}), 14+int(small())).Masked()
	}
	out := rows{
		map[key]*member{}, map[string]*ledgerTicket{}, map[string]organisation{}, map[string]removedName{}, map[string]flag{},
		map[string]poolRow{}, map[string]historyRow{},
	}
	for range r.IntN(4) {
		out.Members[key{byte(1 + small())}] = &member{
			certFields: certFields{uint64(small()), name(), name(), key{byte(1 + small())}, small() == 0},
			Generation: uint64(small()), Until: at(), Ran: small() == 0,
			Grants: map[netip.Prefix]grant{prefix(): {small(), uint64(small()), uint64(small()), at(), uint64(small())}},
			Issued: small(), HandedOver: small(), Removed: small(), Replaced: small(), Recovered: small(), Ended: at(),
		}
		t := &ledgerTicket{Key: make([]byte, 32), Cancelled: small() == 0}
		if small() == 0 {
			t.Identity, t.Redeemed, t.Certificate = (&key{byte(small())})[:], at(), [][]byte{nil, {1}, {2}}[small()]
		}
		out.Tickets[fmt.Sprintf("%032d", small())] = t
		out.Organisations[name()] = organisation{name(), []netip.Prefix{prefix()}}
		out.RemovedNames[name()] = removedName{uint64(small()), at()}
		out.Carried[name()] = small() == 0
		pool := declared.SitePool{Site: name(), DeclaredPool: meshtypes.DeclaredPool{Name: name()}}
		out.Pools[pool.String()] = poolRow{pool, int64(small()), small() == 0}
		lines := declared.Organisation{ACL: name()}.Lines()
		author := declared.Author{Copy: declared.Copy{Name: name()}, Lines: declared.IDs(lines)}
		out.History[historyKey] = historyRow{declared.History{}.Observe(nil, declared.Author{}, at()).Observe(lines, author, at())}
	}
	return out
}

func merged(parts ...rows) rows {
	l := newLedger(new(trust.Delegation))
	for _, r := range parts {
		l.merge(r)
	}
	return l.between(0, *l.version)
}

func TestMergeIsCommutativeAssociativeAndIdempotent(t *testing.T) {
	for seed := range uint64(300) {
		r := rand.New(rand.NewPCG(seed, 0))
		a, b, c := randomRows(r), randomRows(r), randomRows(r)
		for law, sides := range map[string][2]rows{
			"commutative": {merged(a, b), merged(b, a)},
			"associative": {merged(merged(a, b), c), merged(a, merged(b, c))},
			"idempotent":  {merged(a, b, a, b), merged(a, b)},
		} {
			if !sameJSON(sides[0], sides[1]) {
				t.Fatalf("seed %d: not %s:\n%s\n%s", seed, law, statetest.Must(json.Marshal(sides[0])), statetest.Must(json.Marshal(sides[1])))
			}
		}
	}
}

func TestLedgerFileLosesAndAddsNothing(t *testing.T) {
	f := newFounder(t)
	_, chain := f.redeem(f.mustTicket("two", "10.2.0.0/16", "10.22.0.0/16"), newKeys())
	statetest.Must(f.RenewAs(chain, state.PublicKey(newKeys().Identity), f.now))
	_, _, err := f.Narrow(meshtypes.WidenRequest{Gateway: "gw-two", Prefixes: two})
	f.redeem(f.mustTicket("three", "10.3.0.0/16"), newKeys())
	f.mustRemove("three")
	statetest.Must(f.CancelTicket(fmt.Sprintf("%x", f.mustTicket("four").Parsed.ID)))
	before := f.ledger.between(0, *f.ledger.version)
	if f.restart(); err != nil || !sameJSON(before, f.ledger.between(0, *f.ledger.version)) {
		t.Errorf("the rows differ after a restart (%v):\n%s\n%s", err, statetest.Must(json.Marshal(before)), statetest.Must(f.Page(FirstPage)))
	}
}

func (f *founder) mustRemove(name string) {
	statetest.Must(f.Remove(name, f.local.Self.Certificate().Identity, f.now))
}

// pass lets weeks pass, in which the issuer runs and renews itself.
func (f *founder) pass(weeks int) {
	for own := f.local.Self.Chain(); weeks > 0; weeks-- {
		f.now = f.now.Add(week)
		own = statetest.Must(f.Renew(own, f.now))
	}
}

// second returns another issuer with an empty ledger.
func (f *founder) second() *Issuer {
	return New(Config{Store: new(statetest.Store), Root: f.local.Self.Root}, f.key, f.delegation, nil)
}

func pull(to, from *Issuer, cursor string) (_ string, pages, bytes int) {
	for m := (Merged{Cursor: cursor, More: true}); m.More; pages++ {
		raw := statetest.Must(from.Page(m.Cursor))
		m = statetest.Must(to.Merge(raw))
		cursor, bytes = m.Cursor, bytes+len(raw)
	}
	return cursor, pages, bytes
}

func TestLedgerIsReplicatedInPagesAndThenOnlyItsChanges(t *testing.T) {
	f := newFounder(t)
	for n := range 2 * pageRows {
		f.ledger.members.merge(key{1, byte(n >> 8), byte(n)}, &member{Removed: 1, Ended: f.now.UTC()})
	}
	other := f.second()
	cursor, pages, _ := pull(other, f.Issuer, FirstPage)
	if pages < 3 || other.ledger.size() != f.ledger.size() {
		t.Errorf("%d of %d rows in %d pages", other.ledger.size(), f.ledger.size(), pages)
	}
	f.mustTicket("two", "10.2.0.0/16")
	cursor, _, bytes := pull(other, f.Issuer, cursor)
	if bytes > 1000 || other.ledger.countOpenTickets(f.now) != 1 {
		t.Errorf("one ticket took %d bytes; open tickets: %v", bytes, other.ledger.countOpenTickets(f.now))
	}
	f.restart()
	if _, again, _ := pull(other, f.Issuer, cursor); again < pages {
		t.Errorf("%d pages after a restart, want all %d", again, pages)
	}
}

func TestTombstoneCoversKeysRotatedAtAnotherIssuer(t *testing.T) {
	f := newFounder(t)
	_, chain := f.redeem(f.mustTicket("two", "10.2.0.0/16"), newKeys())
	other := f.second()
	rotated := statetest.Must(other.RenewAs(chain, state.PublicKey(newKeys().Identity), f.now))
	rotated = statetest.Must(other.Renew(rotated, f.now))
	f.mustRemove("two")
	pull(other, f.Issuer, FirstPage)
	for name, i := range map[string]*Issuer{"that removed it": f.Issuer, "that renewed it": other} {
		if _, err := i.Renew(rotated, f.now.Add(300*day)); !errors.Is(err, errRemoved) {
			t.Errorf("the issuer %s: %v, want %v", name, err, errRemoved)
		}
	}
}

func TestOldKeyIsRenewedUntilTheNewOneIsShown(t *testing.T) {
	f := newFounder(t)
	_, old := f.redeem(f.mustTicket("two"), newKeys())
	statetest.Must(f.RenewAs(old, state.PublicKey(newKeys().Identity), f.now)) // the response is lost
	old = statetest.Must(f.Renew(old, f.now))
	statetest.Must(f.Renew(statetest.Must(f.RenewAs(old, state.PublicKey(newKeys().Identity), f.now)), f.now))
	if _, err := f.Renew(old, f.now); err == nil {
		t.Error("the old key was renewed after the new one")
	}
}

func TestReplacedMachineIsRenewedUntilItsSuccessorRuns(t *testing.T) {
	f := newFounder(t)
	_, old := f.redeem(f.mustTicket("two", "10.2.0.0/16"), newKeys())
	_, next := f.redeem(statetest.Must(f.NewTicket(meshtypes.TicketRequest{
		Site: "two", Gateway: "gw-two", Prefixes: two,
	}, f.local.Self, seeds, f.now)), newKeys())
	if _, err := f.Renew(old, f.now); err == nil {
		t.Error("renewed before it is due")
	}
	for range 3 {
		f.now = f.now.Add(CertificateLifetime / 2)
		old = statetest.Must(f.Renew(old, f.now))
	}
	if old.Certificate.Generation >= next.Certificate.Generation || len(f.Members()) != 3 {
		t.Errorf("generation %d against the successor's %d; members %v", old.Certificate.Generation, next.Certificate.Generation, f.Members())
	}
	statetest.Must(f.Renew(next, f.now))
	f.now = f.now.Add(CertificateLifetime / 2)
	if _, err := f.Renew(old, f.now); err == nil {
		t.Error("renewed after its successor has run")
	}
	f.mustRemove("gw-two")
	if raws := statetest.Must(f.SignRevocations(f.now)); len(raws) != 2 {
		t.Errorf("%d revocations after the removal of the successor, want one for each machine", len(raws))
	}
}

func TestTombstoneIsPrunedOnlyWhenNoIssuerCanRenewItsMember(t *testing.T) {
	for name, tt := range map[string]struct {
		prepare func(*founder)
		kept    bool
	}{
		"after 25 months":                    {func(f *founder) { f.pass(109) }, true},
		"after 27 months":                    {func(f *founder) { f.pass(117) }, false},
		"after a jump of the clock by years": {func(f *founder) { f.now = f.now.Add(1000 * day); f.pass(1) }, true},
		"with an issuer out of reach": {func(f *founder) {
			f.ledger.members.merge(key{9}, &member{certFields: certFields{Gateway: "lost"}, Issued: 1, Until: f.now.Add(day).UTC()})
			f.pass(117)
			if raws, warnings := statetest.Must(f.SignRevocations(f.now)), f.Warnings(f.now); len(raws) != 1 || len(warnings) != 1 || !strings.Contains(warnings[0], "issuer lost") {
				t.Errorf("with an issuer out of reach: %d revocations, want 1; warnings %q", len(raws), warnings)
			}
		}, true},
	} {
		f := newFounder(t)
		_, chain := f.redeem(f.mustTicket("two", "10.2.0.0/16"), newKeys())
		f.mustRemove("two")
		tt.prepare(f)
		if _, err := f.Renew(chain, f.now); err == nil {
			t.Errorf("%s: renewed", name)
		}
		if kept := f.ledger.members.rows[originOf(chain.Certificate)] != nil; kept != tt.kept || len(f.ledger.tickets.rows) > 0 {
			t.Errorf("%s: tombstone kept: %t, want %t; %d tickets, want none", name, kept, tt.kept, len(f.ledger.tickets.rows))
		}
	}
}

func TestMemberIsNeverPruned(t *testing.T) {
	f := newFounder(t)
	f.redeem(f.mustTicket("two", "10.2.0.0/16"), newKeys())
	f.pass(200)
	f.mustRemove("two")
}

func TestWithdrawalOutlastsAPartitionBetweenIssuers(t *testing.T) {
	f := newFounder(t)
	_, chain := f.redeem(f.mustTicket("two", "10.2.0.0/16", "10.22.0.0/16"), newKeys())
	if _, _, err := f.Narrow(meshtypes.WidenRequest{Gateway: "gw-two", Prefixes: two}); err != nil {
		t.Fatal(err)
	}
	otherIssuerValidFor := func(d time.Duration) {
		f.ledger.members.merge(key{9}, &member{certFields: certFields{Gateway: "other"}, Issued: 1, Until: f.now.Add(d).UTC()})
	}
	kept := func() bool { return f.ledger.members.rows[originOf(chain.Certificate)].Grants[two[0]].withdrawn() }
	otherIssuerValidFor(day)
	f.pass(72)
	// The partition heals. The other issuer has renewed the member with the prefix until now.
	otherIssuerValidFor(1000 * day)
	f.ledger.members.merge(originOf(chain.Certificate), &member{Until: f.now.Add(1000 * day).UTC()})
	if f.pass(104); !kept() {
		t.Error("the withdrawal was pruned while a certificate with its prefix can be renewed")
	}
	if f.pass(13); kept() {
		t.Error("the withdrawal is kept 27 months after the partition")
	}
}

func TestLaterCertificateCorrectsTheGrantsOfABackup(t *testing.T) {
	f := newFounder(t)
	_, chain := f.redeem(f.mustTicket("two", "10.2.0.0/16", "10.22.0.0/16"), newKeys())
	change := func(_ meshtypes.Widened, _ trust.IdentityKey, err error) {
		chain = statetest.Must(f.Renew(statetest.Must(chain, err), f.now))
	}
	change(f.Narrow(meshtypes.WidenRequest{Gateway: "gw-two", Prefixes: two}))
	backup := f.second()
	pull(backup, f.Issuer, FirstPage)
	change(f.Widen(meshtypes.WidenRequest{Gateway: "gw-two", Prefixes: two}, f.now))
	change(f.Narrow(meshtypes.WidenRequest{Gateway: "gw-two", Prefixes: prefixes("10.22.0.0/16")}))
	if got := statetest.Must(backup.Renew(chain, f.now)).Certificate.Prefixes(); len(got) != 1 || got[0] != two[0] {
		t.Errorf("grants %v, want %v", got, two)
	}
}

// Records are rate-limited, so the issuer may see the member's certificates only after the third command.
func TestCertificatesFromBeforeAGrantDoNotWithdrawIt(t *testing.T) {
	f := newFounder(t)
	_, first := f.redeem(f.mustTicket("two"), newKeys())
	req := meshtypes.WidenRequest{Gateway: "gw-two", Prefixes: two}
	renew := func(_ meshtypes.Widened, _ trust.IdentityKey, err error) trust.Chain {
		return statetest.Must(f.Renew(statetest.Must(first, err), f.now))
	}
	granted := renew(f.Widen(req, f.now))
	released := renew(f.Narrow(req))
	if _, _, err := f.Widen(req, f.now); err != nil {
		t.Fatal(err)
	}
	f.restart()
	for _, late := range []trust.Chain{granted, released} {
		if err := f.Learn(&record.Record{Chain: late}, f.now); err != nil {
			t.Fatal(err)
		}
		if got := f.NextGrants(late); !slices.Equal(got, two) {
			t.Errorf("after generation %d: grants %v, want %v", late.Certificate.Generation, got, two)
		}
	}
}

func TestFullDiskRemovesNobodyAndRedeemsNothing(t *testing.T) {
	f := newFounder(t)
	_, chain := f.redeem(f.mustTicket("two", "10.2.0.0/16"), newKeys())
	ticket, before := f.mustTicket("three"), statetest.Must(f.Page(FirstPage))
	f.local.Store.Full.Store(true)
	_, removed := f.Remove("two", trust.IdentityKey{}, f.now)
	statetest.Must(f.Renew(chain, f.now))
	_, rotated := f.RenewAs(chain, state.PublicKey(newKeys().Identity), f.now)
	_, cancelled := f.CancelTicket(fmt.Sprintf("%x", ticket.Parsed.ID))
	for _, err := range []error{removed, rotated, cancelled} {
		if !errors.Is(err, syscall.ENOSPC) {
			t.Errorf("got %v, want ENOSPC", err)
		}
	}
	f.wantStatus("full disk", ticket, newKeys(), trust.EnrolRefused)
	if after := statetest.Must(f.Page(FirstPage)); string(after) != string(before) {
		t.Errorf("the ledger has changed from\n%s\nto\n%s", before, after)
	}
}

func TestLimitWarnsThenStopsTicketsButNotRemovals(t *testing.T) {
	f := newFounder(t)
	fill := func(members int) {
		for n := range members {
			identity := key{1, byte(n >> 8), byte(n)}
			f.ledger.members.merge(identity, &member{
				certFields: certFields{Gateway: fmt.Sprint("job", n), Site: "jobs", Identity: identity},
				Until:      f.now.UTC(),
			})
		}
	}
	fill(trust.RevocationQuota * 3 / 5)
	if warnings := f.Warnings(f.now); len(warnings) != 1 || f.checkCapacityLocked(f.now) != nil {
		t.Errorf("at four fifths: warnings %q, refusal %v", warnings, f.checkCapacityLocked(f.now))
	}
	fill(trust.RevocationQuota * 3 / 4)
	if _, err := f.NewTicket(meshtypes.TicketRequest{Site: "two"}, f.local.Self, seeds, f.now); err == nil ||
		!strings.Contains(err.Error(), "limit") {
		t.Errorf("ticket at the limit: %v", err)
	}
	f.mustRemove("job7")
}

// FuzzMerge checks that nothing from another issuer makes this one panic, or write a ledger that it cannot read.
func FuzzMerge(f *testing.F) {
	f.Add(statetest.Must(json.Marshal(page{Rows: randomRows(rand.New(rand.NewPCG(1, 1))), Cursor: FirstPage})))
	f.Add([]byte(`{"rows":{"tickets":{"00":null},"members":{"":{}}},"cursor":"0"}`))
	f.Fuzz(func(t *testing.T, raw []byte) {
		g := newFounder(t)
		if _, err := g.Merge(raw); err != nil {
			return
		}
		g.Members()
		_, _ = g.SignRevocations(g.now) // a time may be out of range
		if _, err := decodeLedger(statetest.Must(g.local.Store.Load(fileLedger)), g.delegation); err != nil {
			t.Error(err)
		}
	})
}

func TestWithdrawalOfAnIssuerThatWasSwitchedOffIsApplied(t *testing.T) {
	f := newFounder(t)
	_, chain := f.redeem(f.mustTicket("two", "10.2.0.0/16", "10.22.0.0/16"), newKeys())
	origin := originOf(chain.Certificate)
	// The other issuer withdraws the prefix and is switched off before it has replicated that.
	had := f.ledger.members.rows[origin].Grants[two[0]]
	withdrawal := &member{Grants: map[netip.Prefix]grant{two[0]: {Turn: had.nextTurn(true, f.now), Number: had.Number, At: f.now.UTC()}}}
	for range 18 {
		f.pass(4)
		chain = statetest.Must(f.Renew(chain, f.now))
	}
	f.cfg.Now = func() time.Time { return f.now }
	statetest.Must(f.Merge(statetest.Must(json.Marshal(page{Rows: rows{Members: map[key]*member{origin: withdrawal}}, Cursor: FirstPage}))))
	f.pass(1)
	if got := statetest.Must(f.Renew(chain, f.now)).Certificate.Grants; len(got) != 1 || got[0].Prefix == two[0] {
		t.Errorf("after the withdrawal of %v the certificate grants %v", two[0], got)
	}
}

func TestIssuerWithAFullDiskRenewsButGrantsNothingNew(t *testing.T) {
	f := newFounder(t)
	_, chain := f.redeem(f.mustTicket("two", "10.2.0.0/16"), newKeys())
	_, widened := f.redeem(f.mustTicket("three", "10.3.0.0/16"), newKeys())
	_, promoted := f.redeem(f.mustTicket("four"), newKeys())
	_, removed := f.redeem(f.mustTicket("five"), newKeys())
	for _, req := range []meshtypes.WidenRequest{
		{Gateway: "gw-three", Prefixes: prefixes("10.33.0.0/16")}, {Gateway: "gw-four", Roles: meshtypes.Roles{Exit: true}},
	} {
		if _, _, err := f.Widen(req, f.now); err != nil {
			t.Fatal(err)
		}
	}
	f.mustRemove("five")
	f.local.Store.Fail = func() bool { return true }
	for name, refused := range map[string]trust.Chain{"a new prefix": widened, "a new role": promoted, "a removed member": removed} {
		if _, err := f.Renew(refused, f.now); err == nil {
			t.Errorf("%s is certified", name)
		}
	}
	for range 60 {
		f.now = f.now.Add(15 * day)
		chain = statetest.Must(f.Renew(chain, f.now))
	}
	f.local.Store.Fail = nil
	f.restart()
	f.mustRemove("two")
	c := chain.Certificate
	statetest.Must(0, f.local.Revocations.Merge(statetest.Must(f.SignRevocations(f.now))))
	if !f.local.Revocations.RevokedUntil(f.delegation, trust.RevokeIdentity, c.Identity[:], c.NotAfter) {
		t.Error("no revocation outlasts the certificate that the ledger lacks")
	}
}

func TestIssuerWarnsAsSoonAsAMissingIssuerStopsThePruning(t *testing.T) {
	f := newFounder(t)
	f.ledger.members.merge(key{9}, &member{certFields: certFields{Gateway: "lost"}, Issued: 1, Until: f.now.Add(day).UTC()})
	if before, after := f.Warnings(f.now), f.Warnings(f.now.Add(2*day)); len(before) != 0 || len(after) != 1 {
		t.Errorf("before its certificate ends: %q; afterwards: %q", before, after)
	}
}

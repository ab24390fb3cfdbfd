package peers_test

import (
	"fmt"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers/peerstest"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state/statetest"
)

func restart(t *testing.T, l *peerstest.Local) {
	t.Helper()
	if err := l.Registry.Save(); err != nil {
		t.Fatal(err)
	}
	l.Restart()
	l.Registry.Restore()
}

func TestNameStaysWithItsOrganisationFor31Days(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := peerstest.New()
		ours := l.CA.Gateway("db", "staging", "10.7.0.0/24")
		l.Add(ours.Record())
		l.CA.Organisation("other")
		theirs := l.CA.Gateway("db", "other-main")
		theirs.Renew(func(c *trust.Certificate) { c.NotAfter = c.NotAfter.AddDate(0, 1, 0) })
		l.Add(theirs.Record())
		resolves := func(when, name string, strict bool, want string) {
			t.Helper()
			got := ""
			for _, r := range l.Registry.ResolveHost(name, strict) {
				got += r.Chain.Certificate.Site
			}
			if got != want {
				t.Errorf("%s: %s leads to %q, want %q", when, name, got, want)
			}
		}
		resolves("while both run", "db", true, "staging")
		l.Add(ours.Record(func(r *record.Record) { r.Left, r.Endpoints = true, nil }))
		resolves("after ours has left", "db", false, "")
		resolves("by ID", theirs.ID.String(), true, "other-main")
		resolves("by site", "other-main", true, "other-main")

		time.Sleep(31 * 24 * time.Hour) // virtual
		l.Registry.Expire()
		restart(t, l)
		resolves("after 31 days and a restart", "db", false, "")
		former := netip.MustParseAddr("10.7.0.1")
		if !l.Registry.OnceGranted(former) {
			t.Error("its prefix is forgotten early")
		}
		time.Sleep(48 * time.Hour) // virtual
		if unsaved := l.Registry.Expire(); !unsaved || l.Registry.OnceGranted(former) {
			t.Errorf("after 33 days: unsaved %t, history %+v", unsaved, l.Registry.History())
		}
		resolves("after 33 days", "db", false, "other-main")
		resolves("with strict", "db", true, "")
	})
}

func TestLaterGatewayLearnsThePrefixesOfFormerMembers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := peerstest.New()
		revoked := l.CA.Gateway("gw-two", "two", "10.7.0.0/24")
		statetest.Must(0, l.Revocations.Merge([][]byte{l.CA.Revoke(revoked, time.Now().AddDate(0, 1, 5))}))
		l.Add(revoked.Record())
		l.Add(l.CA.Gateway("gw-three", "three", "10.8.0.0/24").Record(func(r *record.Record) {
			r.Left = true
			r.Endpoints = nil
		}))
		for range 2 {
			if history := l.Registry.History(); len(history) != 2 || !l.Registry.OnceGranted(netip.MustParseAddr("10.7.0.1")) {
				t.Errorf("the history is %+v, want both former members", history)
			}
			restart(t, l)
		}
		time.Sleep(33 * 24 * time.Hour) // virtual
		l.Registry.Expire()
		if history := l.Registry.History(); len(history) != 0 {
			t.Errorf("after 33 days, the history is %+v", history)
		}
	})
}

func TestLaterGatewayLearnsTheAddressesOfFormerEphemeralMembers(t *testing.T) {
	l := peerstest.New()
	for _, n := range []string{"1", "2"} {
		job := l.CA.Gateway("ci-"+n, "ci", "10.9.0."+n+"/32")
		job.Renew(func(c *trust.Certificate) { c.Ephemeral, c.Address = true, c.Grants[0].Prefix })
		statetest.Must(0, l.Revocations.Merge([][]byte{l.CA.Revoke(job, time.Now().AddDate(0, 1, 5))}))
		l.Add(job.Record())
	}
	if history := l.Registry.History(); len(history) != 1 || len(history[0].Prefixes) != 2 {
		t.Errorf("the history is %+v, want one entry with both addresses", history)
	}
}

func TestHistoryDoesNotGrowWithEphemeralMembers(t *testing.T) {
	l := peerstest.New()
	for n := range trust.MaxGrants + 6 {
		job := l.CA.Gateway(fmt.Sprint("ci-", n), "ci", fmt.Sprintf("10.200.0.%d/32", n))
		job.Renew(func(c *trust.Certificate) { c.Ephemeral, c.Address = true, c.Grants[0].Prefix })
		l.Add(job.Record())
	}
	if history, events := l.Registry.History(), l.Report.AuditSince(time.Time{}); len(history) != 1 || len(history[0].Prefixes) != trust.MaxGrants || len(events) != 0 {
		t.Errorf("history %+v, events %+v", history, events)
	}
}

func TestDamagedHistoryIsAWarning(t *testing.T) {
	for text, warnings := range map[string]int{"{": 1, `[null, {"prefixes": [""]}, {"prefixes": ["10.0.0.1/8"]}]`: 0} {
		l := peerstest.New()
		statetest.Must(l, l.Store.Save("history", []byte(text)))
		if l.Restart(); len(l.Report.Warnings()) != warnings || len(l.Registry.History()) != 0 {
			t.Errorf("%s: warnings %q, history %+v", text, l.Report.Warnings(), l.Registry.History())
		}
	}
}

func TestRenewalCannotMoveAGatewayToAnotherSite(t *testing.T) {
	l := peerstest.New()
	chain := l.Gateway.Renew(func(c *trust.Certificate) { c.Site = "open" })
	if err := l.Self.Adopt(chain.Delegation.Raw(), chain.Certificate.Raw()); err == nil || l.Self.Certificate().Site != "one" {
		t.Errorf("got %v and site %s", err, l.Self.Certificate().Site)
	}
}

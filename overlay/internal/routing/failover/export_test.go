package failover

import (
	"net/netip"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers/peerstest"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/announce/announcetest"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/router"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state/statetest"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

var transit = netip.MustParsePrefix("10.1.0.0/24")

// newRoutingSite returns gw-one, which announces transit and reaches another site.
func newRoutingSite() (s *Site, l *peerstest.Local, otherSite trust.GatewayID) {
	l, lans := peerstest.New(), new(router.LANs)
	s = New(Config{
		Self: l.Self, Report: l.Report, Registry: l.Registry, Peers: l.Table, LANs: lans, Redistribute: true,
		Revocations: l.Revocations,
		Publisher:   announcetest.New(l, lans, []meshtypes.Route{{Prefix: transit}}), Started: time.Now().Add(-time.Hour),
	})
	otherSite = l.Add(l.CA.Gateway("gw-two", "two").Record()).ID
	l.SetPath(otherSite, "192.0.2.20:17946", true)
	return s, l, otherSite
}

// addStandby adds a live gateway of the site that announces transit and more.
func addStandby(l *peerstest.Local, more ...string) trust.GatewayID {
	id := l.Add(l.CA.Gateway("gw-standby", "one", lan.String(), "10.7.0.0/16").Record(func(r *record.Record) {
		r.Routes = []meshtypes.Route{{Prefix: transit, Priority: 5}}
		for _, p := range more {
			r.Routes = append(r.Routes, meshtypes.Route{Prefix: netip.MustParsePrefix(p), Priority: 5})
		}
	})).ID
	l.SetPath(id, "192.0.2.9:17946", true)
	return id
}

// exportsNow does one round of RunExport.
func exportsNow(s *Site) bool {
	s.updateIsolation()
	return statetest.Must(s, s.cfg.Publisher.PublishIfChanged()).Exports()
}

func TestGatewayWithoutUplinkLeavesTheExportToItsStandby(t *testing.T) {
	s, l, otherSite := newRoutingSite()
	l.SetPath(otherSite, "192.0.2.20:17946", false)
	if !exportsNow(s) {
		t.Error("the only gateway of a site does not export while no peer answers")
	}
	standby := addStandby(l)
	l.SetPath(standby, "192.0.2.9:17946", false)
	if exportsNow(s) {
		t.Error("it exports although neither its standby nor another site answers")
	}
	s.cfg.Adopted, s.cfg.Started = true, time.Now().Add(time.Hour) // within holdDown however slow the test is
	if !exportsNow(s) {
		t.Error("it stops exporting after a takeover, before its peers had time to answer")
	}
	s.cfg.Adopted, s.cfg.Started = false, time.Now().Add(-time.Hour)
	l.SetPath(otherSite, "192.0.2.20:17946", true)
	if !exportsNow(s) {
		t.Error("it does not export although only its standby is down")
	}
}

func TestGatewayWithoutTheSitesRoutesFailsOver(t *testing.T) {
	for name, c := range map[string]struct {
		learned, standby string
		exports          bool
	}{
		"only the standby has learned a route":  {"", "10.1.1.0/24", false},
		"each has learned another route":        {"10.1.2.0/24", "10.1.1.0/24", true},
		"a configured route covers what it has": {"10.1.0.128/25", "10.1.1.0/24", true},
		"the standby announces a host":          {"", "10.1.1.3/32", true},
		"the standby announces a part of a LAN": {"", "10.1.0.128/25", true},
		"the standby announces another grant":   {"", "10.7.0.0/16", true},
	} {
		s, l, _ := newRoutingSite()
		standby := addStandby(l, c.standby)
		if !exportsNow(s) {
			t.Errorf("%s: it fails over without routing.learn", name)
		}
		s.cfg.Publisher.Learn(func(netip.Prefix, int) []netip.Prefix {
			if c.learned == "" {
				return nil
			}
			return []netip.Prefix{netip.MustParsePrefix(c.learned)}
		})
		if got := exportsNow(s); got != c.exports {
			t.Errorf("%s: exports %v, want %v", name, got, c.exports)
		}
		l.SetPath(standby, "192.0.2.9:17946", false)
		if !exportsNow(s) || s.cfg.Publisher.Own().Routes[0].Priority != 0 {
			t.Errorf("%s: it fails over to a standby that is down", name)
		}
	}
}

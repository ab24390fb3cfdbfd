package reconcile

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/discovery"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/router"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

func TestGrantIsHeldWhileItsOwnerDoesNotAnnounceIt(t *testing.T) {
	f := newFixture(t)
	f.Add(f.CA.Gateway("gw-three", "three", "10.3.0.0/16").Record(func(r *record.Record) { r.Routes = nil }))
	f.Add(f.CA.Gateway("gw-four", "four", "10.4.0.0/16").Record(func(r *record.Record) { r.Routes, r.Endpoints, r.Left = nil, nil, true }))
	for _, tt := range []struct{ accept, want string }{
		{"0.0.0.0/0", "[10.2.0.0/16 10.3.0.0/16 10.4.0.0/16]"},
		{"10.2.0.0/16", "[10.2.0.0/16 10.3.0.0/16]"}, // the sites are of this organisation
		{"10.3.7.0/24", "[10.2.0.0/16 10.3.0.0/16 10.3.7.0/24]"},
	} {
		f.c.SetImports([]meshtypes.Import{{Prefix: netip.MustParsePrefix(tt.accept)}})
		f.mustHold(t, "accept "+tt.accept, tt.want)
	}
}

func (f *fixture) mustHold(t *testing.T, when, want string) {
	t.Helper()
	f.mustApply(t)
	held := slices.DeleteFunc(f.host.got.Held(), func(p netip.Prefix) bool { return p == f.Self.Block })
	if got := fmt.Sprint(cidr.Sorted(held)); got != want {
		t.Errorf("%s: held %s, want %s", when, got, want)
	}
}

func TestPrivatePrefixOfARemovedGatewayStaysUnreachable(t *testing.T) {
	f := newFixture(t)
	three := f.CA.Gateway("gw-three", "three", "10.3.1.0/24", "10.3.2.0/24", "198.51.100.0/24")
	f.Add(three.Record())
	three.Renew(func(c *trust.Certificate) { c.Grants = c.Grants[1:] })
	f.Add(three.Record())
	f.mustHold(t, "after a release", "[10.2.0.0/16 10.3.2.0/24 198.51.100.0/24]")
	if err := f.Revocations.Merge([][]byte{f.CA.Revoke(three, time.Now().Add(time.Hour))}); err != nil {
		t.Fatal(err)
	}
	f.mustHold(t, "after the removal", "[10.2.0.0/16 10.3.2.0/24]")
	if got := f.c.Unreachable(); len(got) != 1 || got[0].Site != "three" || got[0].Reason != formerMember {
		t.Errorf("unreachable: %+v", got)
	}
	f.c.SetImports([]meshtypes.Import{{Prefix: netip.MustParsePrefix("198.51.100.0/24")}})
	f.mustHold(t, "with an accept list", "[10.2.0.0/16 198.51.100.0/24]")
	f.c.SetImports(nil)
	f.Add(f.CA.Gateway("gw-four", "four", "10.3.0.0/16").Record(func(r *record.Record) {
		r.Routes = []meshtypes.Route{{Prefix: netip.MustParsePrefix("10.3.0.0/16")}}
	}))
	f.mustHold(t, "inside the prefix of a new site", "[10.2.0.0/16 10.3.0.0/16]")
}

func TestPrivatePrefixStaysUnreachableFor31DaysAfterItsImport(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		f.c.cfg.Host = &collidingHost{Host: f.host, deleted: true}
		accept := func(prefixes ...string) {
			imports := []meshtypes.Import{{Prefix: netip.MustParsePrefix("10.2.0.0/16")}}
			for _, p := range prefixes {
				imports = append(imports, meshtypes.Import{Prefix: netip.MustParsePrefix(p)})
			}
			f.c.SetImports(imports)
		}
		f.CA.Organisation("uni")
		uni := f.CA.Gateway("gw-uni", "uni-a", "10.52.0.0/16", "10.54.0.0/16", "10.56.0.0/16", "198.51.100.0/24")
		f.Add(uni.Record())
		accept("10.52.0.0/16", "10.54.0.0/16", "198.51.100.0/24")
		f.mustHold(t, "with the import", "[10.2.0.0/16 10.52.0.0/16 10.54.0.0/16 198.51.100.0/24]")
		accept()
		f.mustHold(t, "after the import", "[10.2.0.0/16 10.52.0.0/16 10.54.0.0/16]")

		time.Sleep(endedImportKept - time.Hour) // virtual
		f.c = New(f.c.cfg)
		accept()
		f.mustHold(t, "after a restart", "[10.2.0.0/16 10.52.0.0/16 10.54.0.0/16]")
		uni.Renew(func(c *trust.Certificate) { c.Grants = c.Grants[1:] })
		f.Add(uni.Record())
		f.mustApply(t)
		time.Sleep(settleTime) // virtual
		f.mustHold(t, "after a release", "[10.2.0.0/16 10.54.0.0/16]")
		time.Sleep(2 * time.Hour) // virtual
		f.mustHold(t, "after 31 days", "[10.2.0.0/16]")
	})
}

// The records of a move arrive in the worst order: the old holder's first, and this gateway's certificate before its route.
func TestPrefixStaysUnreachableWhileItMoves(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		f.c.cfg.Host = &collidingHost{Host: f.host, deleted: true}
		moving := netip.MustParsePrefix("10.9.0.0/16")
		const with, without = "[10.2.0.0/16 10.9.0.0/16]", "[10.2.0.0/16]"
		gain := func(c *trust.Certificate) {
			c.Grants = append(slices.Clip(c.Grants), trust.Grant{Prefix: moving, Number: 99})
		}
		lose := func(c *trust.Certificate) { c.Grants = c.Grants[:len(c.Grants)-1] }
		renew := func(change func(*trust.Certificate)) {
			chain := f.Gateway.Renew(change)
			if err := f.Self.Adopt(chain.Delegation.Raw(), chain.Certificate.Raw()); err != nil {
				t.Fatal(err)
			}
		}
		announce := func(routes ...meshtypes.Route) {
			if err := f.c.cfg.Publisher.SetRoutes(routes); err != nil {
				t.Fatal(err)
			}
		}
		announce()
		three := f.CA.Gateway("gw-three", "three", moving.String())
		f.Add(three.Record())
		f.mustHold(t, "before the move", with)
		three.Renew(lose)
		f.Add(three.Record())
		f.mustHold(t, "between two other sites", with)
		f.c = New(f.c.cfg)
		f.mustHold(t, "after a restart between two other sites", with)
		time.Sleep(settleTime) // virtual
		f.mustHold(t, "after a release", without)

		three.Renew(gain)
		f.Add(three.Record())
		f.mustApply(t)
		renew(gain)
		f.mustHold(t, "with both grants", with)
		three.Renew(lose)
		f.Add(three.Record())
		f.mustHold(t, "before this gateway announces it", with)
		time.Sleep(time.Hour) // virtual
		f.c = New(f.c.cfg)
		f.mustHold(t, "after an outage of the new holder", with)
		announce(meshtypes.Route{Prefix: moving})
		f.mustHold(t, "once this gateway announces it", without)
		time.Sleep(settleTime) // virtual

		renew(lose)
		announce()
		f.mustHold(t, "after the loss of a network of this site", without)
		renew(gain)
		f.c.SetAttachedPrefixes([]netip.Prefix{moving})
		f.mustApply(t)
		renew(lose)
		f.c.SetAttachedPrefixes(nil)
		f.c = New(f.c.cfg)
		f.mustHold(t, "after the loss of an attached prefix, and a restart", with)
	})
}

// uplinkHost has a default route and no bypass route, and refuses to install one.
type uplinkHost struct{ router.Host }

func (uplinkHost) Keeps(netip.Addr, netip.Prefix) bool { return false }

func (uplinkHost) Facts() hostnet.Facts {
	route := hostnet.HostRoute{Prefix: netip.MustParsePrefix("0.0.0.0/0"), Interface: "wan0", NextHop: netip.MustParseAddr("192.0.2.1")}
	return hostnet.Facts{Interfaces: []hostnet.Interface{{Name: "wan0", Up: true}}, Routes: hostnet.NewRouteTable(route)}
}

func (uplinkHost) SetBypass(context.Context, hostnet.Facts, []netip.Addr, []netip.Prefix) (bool, error) {
	return false, errors.ErrUnsupported
}

type bypassListener struct{ discovery.Listener }

func (bypassListener) BypassChanged() {}

func TestPrefixStaysUnreachableUntilAnEndpointInItHasItsBypass(t *testing.T) {
	f := newFixture(t)
	host := uplinkHost{f.host}
	f.c.cfg.Host = host
	f.c.cfg.Discovery = discovery.New(discovery.Config{
		Self: f.Self, Host: host, Port: f.stub, Registry: f.Registry, Revocations: f.Revocations, Peers: f.Table, Report: f.Report,
		Listener: bypassListener{},
	})
	f.SetPath(f.two.ID, "10.2.0.1:17946", true)
	f.mustHold(t, "before the bypass", "[10.2.0.0/16]")
	f.c.cfg.Discovery.UpdateBypass(t.Context())
	f.mustHold(t, "on a host without policy routing", "[]")
}

func TestPrefixOfAnExpiredSiteStaysUnreachableForYears(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		time.Sleep(5 * 365 * 24 * time.Hour) // virtual
		f.Registry.Expire()
		f.mustHold(t, "after five years", "[10.2.0.0/16]")
		if got := f.c.Unreachable(); len(got) != 1 || got[0].Reason != expired {
			t.Errorf("unreachable: %+v", got)
		}
	})
}

func TestStrictRefusesARiskyGrant(t *testing.T) {
	f, file := newFixture(t), filepath.Join(t.TempDir(), "resolv.conf")
	if err := os.WriteFile(file, []byte("nameserver 127.0.0.53\nnameserver 10.53.0.53\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	f.c.cfg.Host, f.c.cfg.ResolverFiles = &collidingHost{Host: f.host, deleted: true}, []string{file + ".missing", file}
	f.CA.Organisation("uni")
	f.Add(f.CA.Gateway("gw-uni", "uni-a", "10.53.0.0/16", "10.54.0.0/16", "198.51.100.0/24").Record())
	f.mustHold(t, "by default", "[10.2.0.0/16 10.53.0.0/16 10.54.0.0/16 198.51.100.0/24]")
	f.c.cfg.Strict = true
	f.mustHold(t, "with strict", "[10.2.0.0/16 10.54.0.0/16]")
	if got := f.Report.Warnings(); len(got) != 0 {
		t.Errorf("with strict: warnings %q", got)
	}
}

// collidingHost has a static route for every prefix, and knows of its deletion only after Refresh.
type collidingHost struct {
	router.Host
	deleted, known bool
}

func (*collidingHost) Managed() bool                           { return true }
func (h *collidingHost) Refresh([]netip.Prefix) error          { h.known = h.deleted; return nil }
func (h *collidingHost) Collision(netip.Prefix) (string, bool) { return "collides", !h.known }

func TestCollidingPrefixIsHeldAndRoutedInThePassAfterTheCollision(t *testing.T) {
	f, prefix := newFixture(t), netip.MustParsePrefix("10.2.0.0/16")
	host := &collidingHost{Host: f.host}
	f.c.cfg.Host = host
	f.SetPath(f.two.ID, "192.0.2.9:17946", true)
	f.Table.KeyValidated(f.two.ID, f.two.WireGuard)
	f.mustApply(t)
	if held := f.host.got.Held(); len(f.c.Routes()) != 0 || !slices.Contains(held, prefix) {
		t.Errorf("with a collision: routes %v, held %v", f.c.Routes(), held)
	}
	host.deleted = true
	if f.mustApply(t); !slices.Contains(f.c.Routes(), prefix) {
		t.Errorf("after it: routes %v", f.c.Routes())
	}
}

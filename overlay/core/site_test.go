package core_test

import (
	"errors"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/core"
)

func TestNetstackMemberReachesItsOwnSite(t *testing.T) {
	t.Parallel()
	withNetwork(t, func(t *testing.T, p *programs) {
		office := p.open(0, mustInit(t, "office", "10.1.0.0/24"))
		laptop := p.open(1, p.join(office, 1, "office", "10.99.0.1/32"))
		mustGreet(t, office)
		if got, err := greeting(t.Context(), laptop, "10.1.0.1:80"); got != "hello" {
			t.Errorf("got %q, %v", got, err)
		}
	})
}

func TestNetstackMemberReachesAGatewayWhoseEndpointIsInItsGrant(t *testing.T) {
	t.Parallel()
	withNetwork(t, func(t *testing.T, p *programs) {
		campus := p.open(0, mustInit(t, "campus", netip.PrefixFrom(underlay(0), 32).String()))
		laptop := p.open(1, p.join(campus, 1, "laptop", "10.99.0.1/32"))
		mustGreet(t, campus)
		if got, err := greeting(t.Context(), laptop, netip.AddrPortFrom(underlay(0), 80).String()); got != "hello" {
			t.Errorf("got %q, %v", got, err)
		}
	})
}

func TestInactiveReplicaWithTheSameAddressIsTold(t *testing.T) {
	t.Parallel()
	withNetwork(t, func(t *testing.T, p *programs) {
		hq := p.open(0, mustInit(t, "hq", "10.1.0.0/24"))
		mustGreet(t, hq)
		first, second := p.open(1, p.join(hq, 1, "app", "10.3.0.1/32")), p.open(2, p.join(hq, 2, "app", "10.3.0.1/32"))
		warns := func(w string) bool { return strings.Contains(w, "is active for 10.3.0.1/32") }
		testwait.Within(t, time.Minute, "a replica warns", func() bool {
			first, second = second, first
			return slices.ContainsFunc(second.Status().Warnings, warns)
		})
		if slices.ContainsFunc(first.Status().Warnings, warns) {
			t.Error("both replicas warn")
		}
		testwait.Within(t, time.Minute, "the error of the inactive replica names the active replica", func() bool {
			_, err := greeting(t.Context(), second, "10.1.0.1:80")
			return err != nil && strings.Contains(err.Error(), "only from "+first.Self().Gateway)
		})
	})
}

func TestKnownPrefixesIncludeASiteThatHasNotAnsweredSinceTheStart(t *testing.T) {
	t.Parallel()
	withNetwork(t, func(t *testing.T, p *programs) {
		store := mustInit(t, "a", "10.1.0.0/24")
		a := p.open(0, store)
		b := p.open(1, p.join(a, 1, "b", "10.2.0.0/24", "10.3.0.0/24"))
		if err := errors.Join(b.SetRoutes(t.Context(), []core.Route{{Prefix: netip.MustParsePrefix("10.2.0.0/24")}}),
			b.SetAttachedPrefixes(mustPrefixes(t, "10.3.0.0/24"))); err != nil {
			t.Fatal(err)
		}
		want := mustPrefixes(t, "10.1.0.0/24", "10.2.0.0/24", "10.3.0.0/24")
		testwait.Within(t, time.Minute, "a has the record", func() bool {
			return slices.Equal(a.KnownPrefixes(), want) && len(a.Status().Routes) == 2
		})
		if err := errors.Join(b.Close(), a.Close()); err != nil {
			t.Fatal(err)
		}
		a = p.open(0, store)
		testwait.Within(t, time.Second, "all prefixes are known", func() bool { return slices.Equal(a.KnownPrefixes(), want) })
		if err := setAccept(t, a, want[1:2]); err != nil {
			t.Fatal(err)
		}
		testwait.Within(t, 5*time.Second, "a refused prefix is left out", func() bool { return slices.Equal(a.KnownPrefixes(), want[:2]) })
	})
}

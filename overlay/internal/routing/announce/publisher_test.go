package announce_test

import (
	"errors"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers/peerstest"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/announce"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/announce/announcetest"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/router"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state/statetest"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

func routes(prefixes ...string) (out []meshtypes.Route) {
	for _, p := range prefixes {
		out = append(out, meshtypes.Route{Prefix: netip.MustParsePrefix(p)})
	}
	return out
}

func newPublisher(t *testing.T, configured []meshtypes.Route) (*announce.Publisher, *peerstest.Local) {
	t.Helper()
	l := peerstest.New()
	p := announcetest.New(l, new(router.LANs), configured)
	l.Calls.Want(t, "start", "published")
	return p, l
}

func TestRecordIsSignedAgainOnlyIfItChanged(t *testing.T) {
	p, l := newPublisher(t, nil)
	statetest.Must(p, p.PublishIfChanged())
	l.Calls.Want(t, "nothing changed")
	statetest.Must(p, p.SetRoutes(routes("10.1.2.0/24")))
	l.Calls.Want(t, "other routes", "routes changed")
	before := p.Own().Sequence
	statetest.Must(p, p.PublishIfChanged())
	l.Calls.Want(t, "then", "published")
	if own := p.Own(); own.Sequence != before+1 || !slices.Equal(own.Routes, routes("10.1.2.0/24")) {
		t.Errorf("own record %d of %v, want %d of 10.1.2.0/24", own.Sequence, own.Routes, before+1)
	}
}

func TestRoutesOutsideTheGrantChangeNothing(t *testing.T) {
	p, l := newPublisher(t, nil)
	err := p.SetRoutes(routes("10.1.2.0/24", "10.9.0.0/16"))
	if refused, ok := errors.AsType[*meshtypes.GrantError](err); !ok || refused.Prefix != netip.MustParsePrefix("10.9.0.0/16") {
		t.Errorf("got %v, want a *GrantError of 10.9.0.0/16", err)
	}
	l.Calls.Want(t, "refusal")
	if got := p.Routes(); !slices.Equal(got, routes("10.1.0.0/16")) {
		t.Errorf("announced: %v, want the grant as before", got)
	}
}

func TestWiderGrantIsAnnouncedUnlessRoutesAreConfigured(t *testing.T) {
	for name, c := range map[string]struct{ configured, want []meshtypes.Route }{
		"all grants": {nil, routes("10.1.0.0/16", "10.5.0.0/16")},
		"configured": {routes("10.1.0.0/17"), routes("10.1.0.0/17")},
	} {
		p, l := newPublisher(t, c.configured)
		before := l.Self.Granted()
		wider := l.Gateway.Renew(func(c *trust.Certificate) {
			c.Grants = append(c.Grants, trust.Grant{Prefix: netip.MustParsePrefix("10.5.0.0/16"), Number: 9})
		})
		statetest.Must(p, l.Self.Adopt(wider.Delegation.Raw(), wider.Certificate.Raw()))
		if err := p.CertificateChanged(before); err != nil || !slices.Equal(p.Own().Routes, c.want) {
			t.Errorf("%s: announced %v, %v; want %v", name, p.Own().Routes, err, c.want)
		}
	}
}

func TestNextRunContinuesAfterTheLastSequenceNumber(t *testing.T) {
	p, l := newPublisher(t, nil)
	l.Restart()
	if next := announcetest.New(l, new(router.LANs), nil).Own().Sequence; next <= p.Own().Sequence {
		t.Errorf("number %d after %d", next, p.Own().Sequence)
	}
}

func TestRevokedGatewayWithdrawsItsRoutes(t *testing.T) {
	p, l := newPublisher(t, nil)
	statetest.Must(p, l.Revocations.Merge([][]byte{l.CA.Revoke(l.Gateway, time.Now().AddDate(0, 2, 0))}))
	if p.CheckMembership(); !p.Excluded() || len(p.Draft().Routes) != 0 || len(l.Report.Warnings()) != 1 {
		t.Errorf("excluded %v, routes %v, warnings %q", p.Excluded(), p.Draft().Routes, l.Report.Warnings())
	}
}

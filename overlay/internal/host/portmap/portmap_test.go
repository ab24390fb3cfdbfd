package portmap

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// fake is a method that does as it is told, and notes what it is asked.
type fake struct {
	name  Method
	err   error // nil: it grants
	lease lease
	asked []string
}

func (f *fake) method() Method { return f.name }

func (f *fake) acquire(_ context.Context, at Route, _ netip.AddrPort) (lease, error) {
	f.asked = append(f.asked, "acquire "+at.Local.String())
	return f.lease, f.err
}

func (f *fake) release(_ context.Context, at Route) error {
	f.asked = append(f.asked, "release "+at.Local.String())
	return f.err
}

// took returns what was asked since the last time.
func (f *fake) took() string {
	defer func() { f.asked = nil }()
	return strings.Join(f.asked, ", ")
}

// home is a mapper with two methods, which the test drives as Run would.
type home struct {
	*testing.T
	m             *Mapper
	route         Route
	first, second fake
	changed       int
}

func newHome(t *testing.T, first, second error) *home {
	outer := netip.MustParseAddrPort("25.0.0.1:17946")
	h := &home{
		T: t, route: atHome,
		first:  fake{name: PCP, err: first, lease: lease{outer, lifetime}},
		second: fake{name: UPnP, err: second, lease: lease{outer, lifetime}},
	}
	h.m = New(Config{
		Port: 17946, Route: func() Route { return h.route }, Network: new(lan), Changed: func() { h.changed++ },
		methods: func(*udpClient) []protocol { return []protocol{&h.first, &h.second} },
	})
	h.m.step(t.Context())
	return h
}

// pass lets virtual time pass.
func (h *home) pass(d time.Duration) {
	for range d / routeCheckInterval {
		time.Sleep(routeCheckInterval)
		h.m.step(h.Context())
	}
}

// after lets time pass and checks what was asked meanwhile.
func (h *home) after(d time.Duration, first, second string) {
	h.Helper()
	h.pass(d)
	if a, b := h.first.took(), h.second.took(); a != first || b != second {
		h.Errorf("after %v: asked %q and %q, want %q and %q", d, a, b, first, second)
	}
}

// maps checks how things stand.
func (h *home) maps(method Method, changed int) {
	h.Helper()
	if s := h.m.State(); s.Method != method || s.External.IsValid() != (method != "") || s.Why == "" && method == "" || h.changed != changed {
		h.Errorf("got %+v after %d changes, want %q and %d", s, h.changed, method, changed)
	}
}

func TestMappingIsGivenBackInTheEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &fake{name: PCP, lease: lease{netip.MustParseAddrPort("25.0.0.1:17946"), lifetime}}
		m := New(Config{Route: func() Route { return atHome }, Network: new(lan), methods: func(*udpClient) []protocol { return []protocol{f} }})
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error)
		go func() { done <- m.Run(ctx) }() // ends with ctx
		<-m.Settled()
		cancel()
		err := <-done
		if asked := f.took(); err != nil || asked != "acquire 192.168.1.2, release 192.168.1.2" {
			t.Errorf("%v, asked %q", err, asked)
		}
	})
}

func TestMappingIsRenewedByTheMethodThatWorked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHome(t, errSilent, nil)
		h.after(0, "acquire 192.168.1.2", "acquire 192.168.1.2")
		h.maps(UPnP, 1)
		until := h.m.State().Until
		h.after(refreshInterval-routeCheckInterval, "", "")
		h.after(routeCheckInterval, "", "acquire 192.168.1.2")
		h.maps(UPnP, 1)
		if s := h.m.State(); s.Until.Sub(until) != refreshInterval || s.Why != "" {
			t.Errorf("got %+v, want it renewed for %v", s, refreshInterval)
		}
	})
}

func TestRenewalIsAtHalfOfAShortLeaseButNotWithoutPause(t *testing.T) {
	for granted, pause := range map[time.Duration]time.Duration{12 * time.Second: 6 * time.Second, time.Second: minRefreshInterval} {
		synctest.Test(t, func(t *testing.T) {
			f := &fake{name: PCP, lease: lease{netip.MustParseAddrPort("25.0.0.1:17946"), granted}}
			m := New(Config{Route: func() Route { return atHome }, Network: new(lan), methods: func(*udpClient) []protocol { return []protocol{f} }})
			ctx, cancel := context.WithTimeout(t.Context(), 10*pause+time.Second)
			defer cancel()
			if err, n := m.Run(ctx), strings.Count(f.took(), "acquire"); err != nil || n != 11 {
				t.Errorf("lease of %v: %v after %d requests, want 11", granted, err, n)
			}
		})
	}
}

// A router passes through these states while it starts, or while its uplink is down.
func TestKnownRouterIsRetriedWithoutBackoff(t *testing.T) {
	for name, fail := range map[string]func(h *home){
		"silent":                 func(h *home) { h.first.err = errSilent },
		"no uplink":              func(h *home) { h.first.err = pcpResult(7) },
		"the address of a modem": func(h *home) { h.first.lease.external = netip.MustParseAddrPort("192.168.100.10:17946") },
		"link down, then silent": func(h *home) {
			h.route = Route{}
			h.pass(time.Minute)
			h.route, h.first.err = atHome, errSilent
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				h := newHome(t, nil, errSilent)
				healthy := h.first
				fail(h)
				h.pass(refreshInterval)
				if s := h.m.State(); s.Why == "" {
					t.Errorf("got %+v, want the failure named", s)
				}
				h.pass(2 * time.Hour)
				h.maps("", 2)
				h.first = healthy
				h.pass(routeCheckInterval)
				h.maps(PCP, 3)
			})
		})
	}
}

func TestRouterWithoutPortMappingIsSearchedSeldom(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHome(t, errSilent, errSilent)
		h.pass(2 * time.Hour)
		h.first.took()
		h.second.took()
		h.after(maxBackoff, "acquire 192.168.1.2", "acquire 192.168.1.2")
	})
}

func TestRouterWithAnotherAddressIsNoticed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHome(t, nil, errSilent)
		h.first.lease.external = netip.MustParseAddrPort("25.0.0.99:17947")
		h.pass(lifetime / 2)
		h.maps(PCP, 2)
		if got := h.m.State().External; got != h.first.lease.external {
			t.Errorf("reached at %v, want %v", got, h.first.lease.external)
		}
		h.first.lease.external = netip.MustParseAddrPort("100.64.3.3:17946")
		h.pass(lifetime / 2)
		h.maps("", 3)
	})
}

func TestSilentRouterKeepsTheMappingUntilItEnds(t *testing.T) {
	for name, granted := range map[string]time.Duration{"for a time": lifetime, "for ever": 0} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				h := newHome(t, errSilent, errSilent)
				h.first.lease.lifetime, h.first.err = granted, nil
				h.pass(minBackoff)
				h.maps(PCP, 1)
				h.first.err = errSilent
				h.pass(lifetime - routeCheckInterval)
				h.maps(PCP, 1)
				h.pass(routeCheckInterval)
				h.maps("", 2)
				h.first.err = nil
				h.pass(maxBackoff)
				h.maps(PCP, 3)
			})
		})
	}
}

func TestMappingFollowsTheDefaultRoute(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHome(t, nil, errSilent)
		h.after(0, "acquire 192.168.1.2", "")
		h.route.Local = netip.MustParseAddr("192.168.1.7")
		h.after(routeCheckInterval, "release 192.168.1.2, acquire 192.168.1.7", "")
		h.maps(PCP, 1)
		h.route.Gateway = netip.MustParseAddr("192.168.1.254")
		h.after(routeCheckInterval, "release 192.168.1.7, acquire 192.168.1.7", "")
		h.route = Route{}
		h.after(routeCheckInterval, "release 192.168.1.7", "")
		h.maps("", 2)
		h.after(time.Hour, "", "")
	})
}

func TestNobodyIsAskedForAPublicAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHome(t, nil, nil)
		h.after(0, "acquire 192.168.1.2", "")
		h.route = Route{Gateway: netip.MustParseAddr("25.0.0.254"), Local: netip.MustParseAddr("25.0.0.5")}
		h.after(time.Hour, "release 192.168.1.2", "")
		h.maps("", 2)
	})
}

func TestAddressBehindAnotherNATIsNotAnnounced(t *testing.T) {
	for outer, why := range map[string]string{
		"10.3.2.1": "is behind another NAT", "100.64.0.9": "is behind another NAT", "192.0.0.2": "is behind another NAT", "192.168.178.20": "is behind another NAT",
		"25.0.0.1": "", "100.128.0.1": "",
	} {
		synctest.Test(t, func(t *testing.T) {
			h := newHome(t, errSilent, errSilent)
			h.first.err, h.first.lease.external = nil, netip.AddrPortFrom(netip.MustParseAddr(outer), 17946)
			h.pass(minBackoff + routeCheckInterval)
			if s := h.m.State(); !strings.Contains(s.Why, why) || s.External.IsValid() != (why == "") || slices.Contains(h.first.asked, "release 192.168.1.2") != (why != "") {
				t.Errorf("%s: got %+v, asked %q", outer, s, h.first.asked)
			}
		})
	}
}

func TestRefusalIsNamed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHome(t, pcpResult(2), errors.New("other"))
		if got, want := h.m.State().Why, "router 192.168.1.1 forwards no port: pcp: not authorised"; got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	})
}

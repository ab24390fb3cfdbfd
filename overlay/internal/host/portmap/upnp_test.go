package portmap

import (
	"fmt"
	"maps"
	"net/http"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestUPnPMapsThePortAndGivesItBack(t *testing.T) {
	byHand := igdMapping{"17946", self.String(), "mesh, typed by a person", "0"}
	for name, row := range map[string]*struct {
		router      igd
		want        lease
		movesOver   bool                  // to another outer port
		whileMapped map[string]igdMapping // with that port as "new"
		left        map[string]igdMapping
	}{
		"free": {
			want:        lease{netip.MustParseAddrPort("25.0.0.1:17946"), lifetime},
			whileMapped: map[string]igdMapping{"17946": {"17946", self.String(), upnpName, "600"}},
		},
		"only for ever": {
			router:      igd{permanent: true},
			want:        lease{netip.MustParseAddrPort("25.0.0.1:17946"), 0},
			whileMapped: map[string]igdMapping{"17946": {"17946", self.String(), upnpName, "0"}},
		},
		"left by a run that was killed": {
			router:      igd{entries: map[string]igdMapping{"17946": {"17946", self.String(), upnpName, "77"}}},
			want:        lease{netip.MustParseAddrPort("25.0.0.1:17946"), lifetime},
			whileMapped: map[string]igdMapping{"17946": {"17946", self.String(), upnpName, "600"}},
		},
		"typed by a person": {
			router:      igd{entries: map[string]igdMapping{"17946": byHand}},
			want:        lease{netip.MustParseAddrPort("25.0.0.1:17946"), 0},
			whileMapped: map[string]igdMapping{"17946": byHand},
			left:        map[string]igdMapping{"17946": byHand},
		},
		"another gateway has it": {
			router:    igd{entries: map[string]igdMapping{"17946": {"17946", "192.168.1.3", upnpName, "600"}}},
			movesOver: true,
			left:      map[string]igdMapping{"17946": {"17946", "192.168.1.3", upnpName, "600"}},
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l := &lan{udp: row.router.search, http: map[string]http.Handler{igdAddress: &row.router}}
				u := &upnp{udpClient: &udpClient{network: l, count: l.count}, port: 17946}
				got, err := u.acquire(t.Context(), atHome, wanted)
				if err != nil {
					t.Fatal(err)
				}
				if row.movesOver {
					if got.external.Port() < 49152 || len(row.router.entries) != 2 {
						t.Errorf("got %v with %v in the router, want another port", got, row.router.entries)
					}
				} else if got != row.want || !maps.Equal(row.router.entries, row.whileMapped) {
					t.Errorf("got %v with %v in the router, want %v and %v", got, row.router.entries, row.want, row.whileMapped)
				}
				if err := u.release(t.Context(), atHome); err != nil || !maps.Equal(row.router.entries, row.left) {
					t.Errorf("given back: %v, the router has %v, want %v", err, row.router.entries, row.left)
				}
				l.asksOnlyTheRouter(t)
			})
		})
	}
}

// TestRouterLeadsToNobodyElse is about who answers in the place of the router, or has changed what it says: this host would
// ask, and send commands to, any server that it reaches.
func TestRouterLeadsToNobodyElse(t *testing.T) {
	const elsewhere = "http://192.168.1.66:80/x"
	redirect := http.RedirectHandler(elsewhere, http.StatusTemporaryRedirect)
	for name, row := range map[string]*struct {
		router  igd
		handler http.Handler
		count   string
		hops    int // most connections; 0: any number
	}{
		"description":              {router: igd{location: elsewhere}, count: "portmap.elsewhere"},
		"description by name":      {router: igd{location: "http://localhost:5000/desc.xml"}, count: "portmap.elsewhere"},
		"description in a file":    {router: igd{location: "file://192.168.1.1/etc/passwd"}, count: "portmap.elsewhere"},
		"address with credentials": {router: igd{location: "http://192.168.1.1@192.168.1.66/"}, count: "portmap.elsewhere"},
		"service":                  {router: igd{description: fmt.Sprintf(igdDescription, "", elsewhere)}, count: "portmap.elsewhere"},
		"base": {
			router: igd{description: fmt.Sprintf(igdDescription, "<URLBase>http://192.168.1.66/</URLBase>", "/control")}, count: "portmap.elsewhere",
		},
		"redirect":                         {handler: redirect},
		"redirect to another of its pages": {handler: http.RedirectHandler("http://"+igdAddress+"/desc.xml", http.StatusFound), hops: 1},
		"endless description": {
			router: igd{description: strings.Replace(fmt.Sprintf(igdDescription, "", "/control"), "<device>", strings.Repeat(" ", upnpBody)+"<device>", 1)},
		},
		"no description": {router: igd{description: "<root"}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				if row.handler == nil {
					row.handler = &row.router
				}
				victim := new(igd)
				l := &lan{udp: row.router.search, http: map[string]http.Handler{igdAddress: row.handler, "192.168.1.66:80": victim}}
				u := &upnp{udpClient: &udpClient{network: l, count: l.count}, port: 17946}
				if got, err := u.acquire(t.Context(), atHome, wanted); err == nil {
					t.Errorf("got %v, want an error", got)
				}
				l.asksOnlyTheRouter(t)
				if row.hops > 0 && len(l.dialed) > row.hops {
					t.Errorf("%d connections, want %d", len(l.dialed), row.hops)
				}
				if row.count != "" && l.counts[row.count] != 1 {
					t.Errorf("counted %v, want one %s", l.counts, row.count)
				}
			})
		})
	}
}

// TestOthersCannotAnswerForTheRouter is about a host of the LAN that sees the question, or guesses it.
func TestOthersCannotAnswerForTheRouter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		good := igd{}
		l := &lan{http: map[string]http.Handler{igdAddress: &good, "192.168.1.66:80": new(igd)}}
		l.udp = func(to netip.AddrPort, question []byte) (out []datagram) {
			forged := netip.AddrPortFrom(stranger, to.Port())
			if to.Port() == ssdpPort {
				bad := igd{location: "http://192.168.1.66:80/"}
				for _, d := range bad.search(to, question) {
					out = append(out, datagram{forged, d.b})
				}
				return append(out, good.search(to, question)...)
			}
			return []datagram{{forged, grant(question, "25.6.6.6:666")}, {forged, nil}}
		}
		m := New(Config{Port: 17946, Route: func() Route { return atHome }, Network: l, Count: l.count})
		m.step(t.Context())
		if s := m.State(); s.Method != UPnP || s.External != netip.MustParseAddrPort("25.0.0.1:17946") {
			t.Errorf("got %+v, want what the router itself says", s)
		}
		if want := 2*2*len(replyTimeouts) + 1; l.counts["portmap.foreign"] != want {
			t.Errorf("counted %v, want %d foreign answers", l.counts, want)
		}
		l.asksOnlyTheRouter(t)
	})
}

// TestSilentRouterCostsLittle: nothing is ever sent to anybody else, and the search has an end.
func TestSilentRouterCostsLittle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sent := 0
		l := &lan{udp: func(to netip.AddrPort, _ []byte) []datagram {
			if sent++; to.Addr() != router {
				t.Errorf("sent to %v", to)
			}
			return nil
		}}
		m := New(Config{Port: 17946, Route: func() Route { return atHome }, Network: l, Count: l.count})
		start := time.Now()
		m.step(t.Context())
		if took := time.Since(start); took > 6*time.Second || sent != 3*len(replyTimeouts) {
			t.Errorf("%d packets in %v", sent, took)
		}
		if s, want := m.State(), (State{Gateway: router, Why: "router 192.168.1.1 does not speak PCP, NAT-PMP or UPnP"}); s != want {
			t.Errorf("got %+v, want %+v", s, want)
		}
	})
}

package statuspage

import (
	"context"
	"encoding/json"
	"fmt"
	"math"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// fakeMesh has the gateway gw-0000, and peers from gw-0001 on. Each of them reports a path to gw-0000.
type fakeMesh struct {
	events chan core.Event

	mu       sync.Mutex // guards all below
	status   core.Status
	reported core.MatrixCell
	requests int // for rows
	reads    int // of the whole status
}

func idOf(i int) core.GatewayID { return core.GatewayID{1, byte(i >> 8), byte(i)} }

func (m *fakeMesh) change(f func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	f()
}

func (m *fakeMesh) Status() (s core.Status) {
	m.change(func() { s, s.Peers = m.status, slices.Clone(m.status.Peers) })
	s.Time = time.Now()
	return s
}

func (m *fakeMesh) MatrixRow(context.Context, core.GatewayID) (row map[core.GatewayID]core.MatrixCell, _ error) {
	m.change(func() { m.requests, row = m.requests+1, map[core.GatewayID]core.MatrixCell{idOf(0): m.reported} })
	return row, nil
}

func (m *fakeMesh) Watch(ctx context.Context) <-chan core.Event {
	context.AfterFunc(ctx, func() { close(m.events) })
	return m.events
}

// newPage runs a page in a synctest bubble.
func newPage(t *testing.T, peers int) (*Page, *fakeMesh) {
	m := &fakeMesh{events: make(chan core.Event), reported: core.MatrixCell{State: core.CellUp, RTT: 7 * time.Millisecond, Loss: new(0.02)}}
	m.status.Self = core.SelfStatus{Gateway: "gw-0000", Site: "s0000", ID: idOf(0).String()}
	for i := 1; i <= peers; i++ {
		p := core.PeerStatus{Gateway: fmt.Sprintf("gw-%04d", i), Site: fmt.Sprintf("s%04d", i), ID: idOf(i).String(), State: core.PeerUp,
			RTT: time.Duration(i) * time.Millisecond}
		lan := netip.PrefixFrom(netip.AddrFrom4([4]byte{10, byte(i >> 8), byte(i), 0}), 24)
		m.status.Peers, m.status.Routes = append(m.status.Peers, p), append(m.status.Routes,
			core.RouteStatus{Prefix: lan, Gateway: p.Gateway, Site: p.Site})
	}
	p := New(m, func() ctl.Status {
		m.change(func() { m.reads++ })
		return ctl.Status{Status: m.Status()}
	})
	go p.Run(t.Context())
	synctest.Wait()
	return p, m
}

func pass(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

func get(p *Page, path string) *httptest.ResponseRecorder {
	w := httptest.NewRecorder()
	p.ServeHTTP(w, httptest.NewRequest(http.MethodGet, path, nil))
	return w
}

func mustView(t *testing.T, p *Page, query string) (v view) {
	t.Helper()
	if err := json.Unmarshal(get(p, "/view.json?"+query).Body.Bytes(), &v); err != nil {
		t.Fatal(err)
	}
	synctest.Wait()
	return v
}

func statesOf(v view) (out string) {
	for _, r := range v.Matrix {
		out += r.States + " "
	}
	return out
}

func TestMatrixComesFromTheStatusAndFromPeersThatAreUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, m := newPage(t, 3)
		m.change(func() { m.status.Peers[1].Relayed, m.status.Peers[2].State = true, core.PeerUnreachable })
		if got, want := statesOf(mustView(t, p, "")), "surd ?s?? ??s? ???s "; got != want {
			t.Errorf("first view: got %s, want %s", got, want)
		}
		v := mustView(t, p, "")
		if got, want := statesOf(v), "surd us?? u?s? ???s "; got != want || m.requests != 2 {
			t.Errorf("second view: got %s after %d requests, want %s after 2", got, m.requests, want)
		}
		if r := v.Matrix[1]; r.RTT[0] != 7000 || r.Loss[0] != 20 || v.Matrix[0].RTT[2] != 2000 {
			t.Errorf("values: %+v", v.Matrix)
		}
		m.change(func() { m.status.Peers[0].State = core.PeerUnreachable })
		pass(2 * time.Second)
		if got, want := statesOf(mustView(t, p, "")), "sdrd ?s?? u?s? ???s "; got != want {
			t.Errorf("after a peer went down: got %s, want %s", got, want)
		}
	})
}

func TestValuesOfPeersAreBroughtIntoRange(t *testing.T) {
	for _, c := range []struct {
		reported core.MatrixCell
		want     cell
	}{
		{core.MatrixCell{State: "<b>", RTT: time.Second}, cell{state: cellUnknown}},
		{core.MatrixCell{State: core.CellSelf}, cell{state: cellUnknown}},
		{core.MatrixCell{State: core.CellUp, RTT: -1e9, Loss: new(-1.0)}, cell{cellDirect, 0, 0}},
		{core.MatrixCell{State: core.CellUp, RTT: math.MaxInt64, Loss: new(1e300)}, cell{cellDirect, 1000, 60e6}},
		{core.MatrixCell{State: core.CellUp, RTT: time.Millisecond, Relayed: true}, cell{cellRelayed, -1, 1000}}, // the loss is not known
	} {
		if got := newCell(c.reported); got != c.want {
			t.Errorf("%+v: got %+v, want %+v", c.reported, got, c.want)
		}
	}
}

func TestRequestsToPeersAreLimitedForAnyNumberOfViewers(t *testing.T) {
	const seconds = 60
	for peers, want := range map[int]struct{ least, most int }{2: {20, 32}, 100: {200, 270}, 1000: {40, 50}} {
		synctest.Test(t, func(t *testing.T) {
			p, m := newPage(t, peers)
			pass(time.Minute)
			if m.requests > 0 {
				t.Errorf("%d peers: %d requests without an open page", peers, m.requests)
			}
			for range seconds {
				for _, viewer := range []string{"1", "2"} {
					if p.view("gw-000"+viewer+" gw-00"+viewer, ""); peers == 100 {
						p.view("gw-004 gw-005 gw-006 gw-007", "")
					}
					synctest.Wait()
				}
				pass(time.Second)
			}
			if m.requests < want.least || m.requests > want.most {
				t.Errorf("%d peers: %d requests in a minute, want %+v", peers, m.requests, want)
			}
			if most := int(seconds*time.Second/(refreshInterval(peers)/2)) + 1; m.reads > most {
				t.Errorf("%d peers: the status was read %d times, want at most %d", peers, m.reads, most)
			}
			before := m.requests
			if pass(maxRowAge + 2*time.Minute); m.requests != before || len(p.rows.rows) > 0 {
				t.Errorf("%d peers: %d requests and %d rows after the last page was closed", peers, m.requests-before, len(p.rows.rows))
			}
		})
	}
}

func TestEveryRowOfALargeMeshIsFetchedInTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, _ := newPage(t, 300)
		for range 10 {
			p.view("", "")
			pass(10 * time.Second)
		}
		for i, r := range p.view("", "").Matrix[1:] {
			if r.States[0] != cellDirect {
				t.Errorf("row %d was not fetched", i+1)
			}
		}
	})
}

func TestLargeMeshShowsWhatIsDownAndTheFilterFindsTheRest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, m := newPage(t, 400)
		m.change(func() {
			m.status.Peers[399].State, m.status.Peers[0].State = core.PeerUnreachable, core.PeerRevoked
			m.status.Peers[299].Path, m.status.Peers[299].Relayed = netip.MustParseAddrPort("192.0.2.7:17946"), true
			m.status.Peers[299].Relay, m.status.Peers[299].PathReason = "gw-hub", core.PathPinned
			m.status.Routes[299].Why = "lowest priority"
		})
		v := p.view("", "")
		if want := (counts{Peers: 399, Up: 398, Relayed: 1, Sites: 400, Routes: 400, MatchingPeers: 400, MatchingRoutes: 400}); v.Counts != want {
			t.Errorf("counts: got %+v, want %+v", v.Counts, want)
		}
		if last := v.Gateways[len(v.Gateways)-1]; len(v.Gateways) != maxGateways || last.Gateway != "gw-0400" || last.Trouble == "" || v.Gateways[1].Gateway != "gw-0002" {
			t.Errorf("%d gateways, from %s to %+v", len(v.Gateways), v.Gateways[1].Gateway, last)
		}
		if len(v.Routes) != maxRoutes || !v.Routes[1].Down || v.Routes[1].Gateway != "gw-0400" || v.Routes[2].Down {
			t.Errorf("%d routes, the first %+v", len(v.Routes), v.Routes[:3])
		}
		for query, want := range map[string]string{
			"filter=S0300+gw-0301": "gw-0000 gw-0300 gw-0301 10.1.44.0/24 10.1.45.0/24", "filter=%ff%00&peer=x": "gw-0000",
			"filter=s0300,s0301":     "gw-0000 gw-0300 gw-0301 10.1.44.0/24 10.1.45.0/24",
			"filter=10.1.44.0/23":    "gw-0000 gw-0300 gw-0301 10.1.44.0/24 10.1.45.0/24",
			"filter=10.1.44.9":       "gw-0000 gw-0300 10.1.44.0/24",
			"filter=10.1.44.":        "gw-0000 gw-0300 10.1.44.0/24",
			"filter=192.0.2.7":       "gw-0000 gw-0300",
			"filter=192.0.2.7:17946": "gw-0000 gw-0300",
			"filter=relayed":         "gw-0000 gw-0300",
			"filter=unreachable":     "gw-0000 gw-0400",
			"filter=gw-hub":          "gw-0000 gw-0300",
			"filter=pinned":          "gw-0000 gw-0300",
			"filter=certificate":     "gw-0000 gw-0001",
			"filter=priority":        "gw-0000 10.1.44.0/24",
		} {
			var got []string
			v := mustView(t, p, query)
			for _, g := range v.Gateways {
				got = append(got, g.Gateway)
			}
			for _, r := range v.Routes {
				got = append(got, r.Prefix.String())
			}
			if strings.Join(got, " ") != want {
				t.Errorf("%s: got %v, want %s", query, got, want)
			}
		}
	})
}

func TestHistoryKeepsAnHourAndShowsShortOutages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, m := newPage(t, 3)
		pass(90 * time.Minute)
		m.change(func() { m.status.Peers[0].RxBytes, m.status.Peers[2].State = 15000, core.PeerUnreachable })
		m.events <- core.Event{Kind: core.EventPeerDown, Gateway: "gw-0002", Site: "s0002"} // and up again before the sample
		pass(sampleInterval)
		now, all := time.Now().Unix(), mustView(t, p, "").History
		want := sample{Time: now, Up: 1, Peers: 3, RTT: 1.5, Loss: 100.0 / 3, Rx: 8000}
		if len(all) != maxSamples || all[len(all)-1] != want || all[0].Time != now-3600+15 {
			t.Errorf("%d samples from %+v to %+v, want an hour up to %+v", len(all), all[0], all[len(all)-1], want)
		}
		if one := mustView(t, p, "peer="+idOf(3).String()).History; one[len(one)-1] != (sample{Time: now, Peers: 1, RTT: -1, Loss: 100}) {
			t.Errorf("the peer that is down: %+v", one[len(one)-1])
		}

		m.change(func() { m.status.Peers[0].RxBytes, m.status.Peers[2].State = 10, core.PeerLeft })
		for i := range 2 * maxEvents {
			m.events <- core.Event{Text: fmt.Sprint(i)}
		}
		pass(sampleInterval)
		v := mustView(t, p, "")
		if got, want := v.History[maxSamples-1], (sample{Time: now + 15, Up: 2, Peers: 2, RTT: 1.5}); got != want || len(p.history.peers) != 2 {
			t.Errorf("after a counter was reset and a peer left: got %+v of %d peers, want %+v", got, len(p.history.peers), want)
		}
		if len(v.Events) != maxEvents || v.Events[0].Text != "399" {
			t.Errorf("%d events, the first %+v", len(v.Events), v.Events[0])
		}
	})
}

func TestFilesAreServedAndNeedNothingFromOutside(t *testing.T) {
	p := New(nil, nil)
	forbidden := regexp.MustCompile(`//\w+\.\w+[^'"]*|innerHTML|outerHTML|insertAdjacentHTML|@import`)
	for path, file := range files {
		w := get(p, path)
		if w.Code != http.StatusOK || w.Header().Get("Content-Type") != file.contentType {
			t.Errorf("%s: status %d, header %v", path, w.Code, w.Header())
		}
		for _, found := range forbidden.FindAllString(w.Body.String(), -1) {
			if found != "//www.w3.org/2000/svg" { // a namespace
				t.Errorf("%s has %s", path, found)
			}
		}
	}
	for _, path := range []string{"/assets/", "/../statuspage.go", "/v1/status"} {
		if w := get(p, path); w.Code != http.StatusNotFound {
			t.Errorf("%s: status %d", path, w.Code)
		}
	}
}

func TestPageShowsTheWarningsOfOtherGateways(t *testing.T) {
	found := []core.GatewayFindings{
		{Gateway: "gw-a", Findings: []core.Finding{{Check: check.RPFilter, Cause: "strict"}, {Check: check.NAT, Note: true}}},
		{Gateway: "gw-b", Unknown: "timeout"},
	}
	p := New(new(fakeMesh), func() ctl.Status { return ctl.Status{PeerFindings: found} })
	if got, want := p.view("", "").Warnings, []string{"gw-a, rp-filter: strict", "gw-b has warnings that could not be fetched: timeout"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestHeadlineNamesWhatIsDown(t *testing.T) {
	down := func(gateway, site string) core.PeerStatus {
		return core.PeerStatus{Gateway: gateway, Site: site, State: core.PeerUnreachable}
	}
	laptop := core.PeerStatus{Gateway: "gw-laptop", Site: "laptop", State: core.PeerUnreachable, Intermittent: true}
	for want, peers := range map[string][]core.PeerStatus{
		"":                           {laptop, {Site: "old", State: core.PeerLeft}},
		"Down: site a":               {down("gw-a", "a"), down("gw-a-b", "a")},
		"Down: site hq":              {{Gateway: "gw-uni", Site: "hq", Organisation: "uni", State: core.PeerUnreachable}},
		"Down: gateway gw-hq-b":      {down("gw-hq-b", "hq")},
		"Down: site b, gateway gw-a": {down("gw-a", "a"), {Site: "a", State: core.PeerUp}, down("gw-b", "b")},
		"Down: site a, site b, site c and 1 more": {down("gw-a", "a"), down("gw-b", "b"), down("gw-c", "c"), down("gw-d", "d")},
	} {
		if got := outage(ctl.Status{Status: core.Status{Self: core.SelfStatus{Site: "hq"}, Peers: peers}}); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

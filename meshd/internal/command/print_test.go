package command

import (
	"bytes"
	"io"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/golden"
	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/meshd/internal/attach"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/meshd/internal/routeset"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// checkGolden compares what write writes with a file in testdata.
func checkGolden(t *testing.T, name string, write func(w io.Writer)) {
	t.Helper()
	var got bytes.Buffer
	write(&got)
	golden.Check(t, name+".golden", got.Bytes())
}

var now = time.Date(2026, 5, 1, 12, 0, 0, 0, time.UTC)

// newStatusOfMany is a status with one peer in every state.
func newStatusOfMany() ctl.Status {
	peer := func(site string, state core.PeerState) core.PeerStatus {
		return core.PeerStatus{
			Gateway: "gw-" + site, Site: site, ID: strings.Repeat("0", 30) + site, State: state,
			Since: now.Add(-90 * time.Minute), MTU: 1420,
		}
	}
	up := peer("20", core.PeerUp)
	up.Path, up.RTT, up.RxBytes, up.TxBytes = netip.MustParseAddrPort("10.4.0.91:17946"), 23400*time.Microsecond, 3_400_000_000, 999
	lossy := peer("30", core.PeerUp)
	lossy.Path, lossy.RTT, lossy.Loss, lossy.Relayed = netip.MustParseAddrPort("[2001:db8::92]:17946"), 156*time.Millisecond, 0.25, true
	unreachable := peer("40", core.PeerUnreachable)
	unreachable.Path = netip.MustParseAddrPort("10.4.0.93:17946")
	known := peer("50", core.PeerKnown)
	known.Since, known.MTU = time.Time{}, 0
	hostile := peer("80", core.PeerRevoked)
	hostile.Gateway = "gw\x1b[2J"
	return ctl.Status{Status: core.Status{
		Version: core.StatusVersion,
		Time:    now,
		Mesh:    core.MeshStatus{Name: "planet", ID: strings.Repeat("0123456789abcdef", 4)},
		Self: core.SelfStatus{
			Gateway: "gw-10", Site: "10", Overlay: netip.MustParseAddr("fd12::1"), Interface: "pm0", Port: 17946, MTU: 1420,
			Cipher:    "avx2",
			Endpoints: []netip.AddrPort{netip.MustParseAddrPort("10.4.0.90:17946"), netip.MustParseAddrPort("[2001:db8::90]:17946")},
			Routes: []core.Route{
				{Prefix: netip.MustParsePrefix("192.168.10.0/24")},
				{Prefix: netip.MustParsePrefix("2001:db8:10::/64"), Priority: 100},
			},
			NotAfter: now.Add(15*24*time.Hour + 5*time.Hour), Started: now.Add(-26 * time.Hour), Issuer: true,
		},
		Peers: []core.PeerStatus{up, lossy, unreachable, known, peer("60", core.PeerLeft), peer("70", core.PeerExpired), hostile},
		Conflicts: []core.ConflictStatus{
			{Prefix: netip.MustParsePrefix("192.168.20.0/24"), Winner: "20", Loser: "30", Reason: "lower grant number"},
		},
		Refused: []core.RefusedStatus{{Prefix: netip.MustParsePrefix("192.168.40.0/24"), Gateway: "gw-40",
			Reason: "collides with 192.168.40.0/24 on eth1 of this host"}},
		Warnings: []string{"ipv6 is switched off on this host"},
	}}
}

// newAttachments is one router in every state.
func newAttachments() []attach.Status {
	prefix := func(s string) []netip.Prefix { return []netip.Prefix{netip.MustParsePrefix(s)} }
	return []attach.Status{
		{
			Name: "r30a", Interface: "ov-r30a", State: attach.StateUp, Since: now.Add(-3 * time.Hour), Mode: "static", Transport: "udp",
			Cipher: "AES-256-CBC", Digest: "SHA256", Peer: netip.MustParseAddrPort("10.4.0.92:1195"), Prefixes: prefix("192.168.30.0/24"), Priority: 10,
			Counters: attach.Counters{RxBytes: 2_000_000, TxBytes: 3_000_000, Dropped: map[string]uint64{"source": 3, "replay": 1}},
		},
		{
			Name: "r40", Interface: "ov-r40", State: attach.StateConnecting, Since: now.Add(-20 * time.Second), Mode: "tls-server", Transport: "tcp-listen",
			Prefixes: prefix("192.168.40.0/24"),
		},
		{
			Name: "r50", Interface: "ov-r50", State: attach.StateDown, Since: now.Add(-2 * time.Minute), Mode: "tls-client", Transport: "udp",
			Cipher: "AES-256-GCM", Prefixes: prefix("192.168.50.0/24"), LastError: "no authenticated packet from the peer within the restart timeout",
		},
	}
}

func TestStatusForPeople(t *testing.T) {
	s := newStatusOfMany()
	checkGolden(t, "status", func(w io.Writer) { printStatus(w, s, nil, false) })
	checkGolden(t, "status-colour", func(w io.Writer) { printStatus(w, s, nil, true) })
	checkGolden(t, "status-alone", func(w io.Writer) {
		printStatus(w, ctl.Status{Status: core.Status{Time: now, Mesh: s.Mesh,
			Self: core.SelfStatus{Gateway: "gw-10", Site: "10", Overlay: s.Self.Overlay, Port: 17946, MTU: 1420}}}, nil, false)
	})
}

func TestRelayedPairsAreNamedMostFirst(t *testing.T) {
	var pairs []core.RelayStatus
	for i := range 7 {
		pairs = append(pairs, core.RelayStatus{From: "gw-a", To: "gw-" + string(rune('b'+i)), Bytes: uint64(i) << 20})
	}
	want := "6.3 MB for gw-a to gw-h, 5.2 MB for gw-a to gw-g, 4.2 MB for gw-a to gw-f, 3.1 MB for gw-a to gw-e, 2.1 MB for gw-a to gw-d, and 2 more"
	if got := relaySummary(pairs); got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
	if got := pathOf(core.PeerStatus{Path: netip.MustParseAddrPort("192.0.2.3:1"), Relayed: true, Relay: "gw-3"}); got != "through gw-3" {
		t.Errorf("path %q", got)
	}
}

func TestStatusNamesMeteredGateways(t *testing.T) {
	peers := []core.PeerStatus{{Gateway: "gw-a"}, {Gateway: "gw-b", Metered: true}}
	for want, s := range map[string]core.Status{
		"":                   {Peers: peers[:1]},
		"this gateway, gw-b": {Self: core.SelfStatus{Metered: true}, Peers: peers},
	} {
		if got := meteredLine(s); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestForwardedPortForPeople(t *testing.T) {
	router, outer := netip.MustParseAddr("192.168.1.1"), netip.MustParseAddrPort("203.0.113.10:17946")
	for want, m := range map[string]core.PortMappingStatus{
		"from 203.0.113.10:17946 by router 192.168.1.1 (pcp), 59m00s left": {Router: router, Method: "pcp", External: outer, Until: now.Add(59 * time.Minute)},
		"from 203.0.113.10:17946 by router 192.168.1.1 (upnp)":             {Router: router, Method: "upnp", External: outer},
		"not needed: this host has a public address":                       {Why: "not needed: this host has a public address"},
		"from 25.0.0.1:17946 (pcp), but not renewed: router 192.168.1.1 no longer answers": {
			External: netip.MustParseAddrPort("25.0.0.1:17946"), Method: "pcp", Why: "router 192.168.1.1 no longer answers",
		},
		"none: the router is being asked": {},
	} {
		if got := portMapping(now, m); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestWatchedStatusShowsRates(t *testing.T) {
	before := newStatusOfMany()
	after := newStatusOfMany()
	after.Time = now.Add(2 * time.Second)
	after.Peers[0].RxBytes += 5_000_000
	after.Peers[0].TxBytes = 500 // the session began again
	after.Peers = append(after.Peers, core.PeerStatus{Gateway: "gw-new", Site: "90", ID: "new", State: core.PeerUp})
	checkGolden(t, "status-watch", func(w io.Writer) { printStatus(w, after, &before, false) })
}

func TestAttachedRoutersForPeople(t *testing.T) {
	before, after := newStatusOfMany(), newStatusOfMany()
	before.Peers, before.Conflicts, before.Refused, before.Warnings = nil, nil, nil, nil
	after.Peers, after.Conflicts, after.Refused, after.Warnings = nil, nil, nil, nil
	before.Attachments, after.Attachments = newAttachments(), newAttachments()
	after.Time = now.Add(2 * time.Second)
	after.Attachments[0].RxBytes += 5_000_000
	checkGolden(t, "status-attachments", func(w io.Writer) { printStatus(w, before, nil, false) })
	checkGolden(t, "status-attachments-watch", func(w io.Writer) { printStatus(w, after, &before, false) })
}

func TestRouteSetsForPeople(t *testing.T) {
	pods, err := routeset.Parse("pods", []byte(`{"announce": ["10.128.0.0/18"], "lan": [
		{"prefix": "10.128.1.0/24", "via": "192.168.10.101"}, {"prefix": "10.128.2.0/24", "via": "192.168.10.102"}]}`))
	if err != nil {
		t.Fatal(err)
	}
	one, err := routeset.Parse("one", []byte(`{"announce": ["10.130.0.0/24", "10.131.0.0/24"], "lan": [{"prefix": "10.130.0.0/24", "via": "192.168.10.101"}]}`))
	if err != nil {
		t.Fatal(err)
	}
	sets := []routeset.Status{{Set: one, Problem: "route set one: prefix 10.130.0.0/24 is not granted"}, {Set: pods}}
	checkGolden(t, "routesets", func(w io.Writer) { printRouteSets(w, sets, false) })
	checkGolden(t, "routesets-none", func(w io.Writer) { printRouteSets(w, nil, false) })
	checkGolden(t, "routeset", func(w io.Writer) { printRouteSet(w, ctl.RouteSet{Status: sets[1]}, false) })
	checkGolden(t, "routeset-refused", func(w io.Writer) { printRouteSet(w, ctl.RouteSet{Status: sets[0]}, false) })
	s := newStatusOfMany()
	s.Peers, s.Conflicts, s.Refused, s.Warnings = nil, nil, nil, nil
	s.RouteSets = sets
	checkGolden(t, "status-routesets", func(w io.Writer) { printStatus(w, s, nil, false) })
}

func TestGrantsForPeople(t *testing.T) {
	g := ctl.Grant{Gateway: "gw-20", Site: "20", Prefixes: []netip.Prefix{netip.MustParsePrefix("10.128.64.0/18"), netip.MustParsePrefix("192.168.20.0/24")}}
	checkGolden(t, "grant-again", func(w io.Writer) { printGrant(w, g) })
	g.Added = g.Prefixes[:1]
	checkGolden(t, "grant", func(w io.Writer) { printGrant(w, g) })
	g.Pending = "no path"
	checkGolden(t, "grant-pending", func(w io.Writer) { printGrant(w, g) })
}

func TestRoutesForPeople(t *testing.T) {
	s := newStatusOfMany()
	checkGolden(t, "routes", func(w io.Writer) {
		printRoutes(w, ctl.Routes{
			Routes: []core.RouteStatus{
				{Prefix: netip.MustParsePrefix("192.168.10.0/24"), Site: "10", Gateway: "gw-10", Local: true, Why: "announced here"},
				{Prefix: netip.MustParsePrefix("192.168.20.0/24"), Site: "20", Gateway: "gw-20", Standby: []string{"gw-20-2", "gw-20-3"}, Why: "lowest priority value"},
			},
			Conflicts: s.Conflicts, Refused: s.Refused,
		}, false)
	})
	checkGolden(t, "routes-none", func(w io.Writer) { printRoutes(w, ctl.Routes{}, false) })
}

func TestMatrixForPeople(t *testing.T) {
	gateways := []core.MatrixGateway{{Gateway: "gw-10", Site: "10"}, {Gateway: "gw-20", Site: "20"}, {Gateway: "gw-30", Site: "30"}}
	self := core.MatrixCell{State: core.CellSelf}
	up := func(d time.Duration) core.MatrixCell { return core.MatrixCell{State: core.CellUp, RTT: d} }
	relayed := up(250 * time.Millisecond)
	relayed.Relayed = true
	down, unknown := core.MatrixCell{State: core.CellDown}, core.MatrixCell{State: core.CellUnknown}
	checkGolden(t, "matrix", func(w io.Writer) {
		printMatrix(w, core.Matrix{Gateways: gateways, Cells: [][]core.MatrixCell{
			{self, up(420 * time.Microsecond), relayed},
			{up(23400 * time.Microsecond), self, down},
			{unknown, unknown, self},
		}}, false)
	})
	checkGolden(t, "matrix-hosts", func(w io.Writer) {
		printHostMatrix(w, core.HostMatrix{
			Gateways: gateways,
			Hosts:    []netip.Addr{netip.MustParseAddr("192.168.20.101"), netip.MustParseAddr("2001:db8:10::65")},
			Cells:    [][]core.MatrixCell{{up(time.Millisecond), down}, {up(2 * time.Second), unknown}}, // the third row was left out
		}, false)
	})
}

func TestProbesForPeople(t *testing.T) {
	answered := core.PingResult{
		Gateway: "gw-20", Site: "20", Path: netip.MustParseAddrPort("10.4.0.91:17946"),
		PathRTT: 10 * time.Millisecond, RTT: 12 * time.Millisecond, Via: "data",
	}
	relayed := answered
	relayed.Relayed, relayed.Via = true, "probe"
	checkGolden(t, "ping", func(w io.Writer) {
		var total tally
		for n, probe := range []ctl.Probe{
			{PingResult: answered},
			{PingResult: relayed},
			{PingResult: core.PingResult{Gateway: "gw-30"}, Error: "no path\x07"},
		} {
			printProbe(w, n+1, probe)
			total.add(probe)
		}
		total.print(w)
	})
}

func TestUnitsAreShort(t *testing.T) {
	for d, want := range map[time.Duration]string{
		0: "0.00", 420 * time.Microsecond: "0.42", 9994 * time.Microsecond: "9.99", 9996 * time.Microsecond: "10.0",
		23400 * time.Microsecond: "23.4", 99940 * time.Microsecond: "99.9", 99960 * time.Microsecond: "100", 2 * time.Second: "2000",
	} {
		if got := milliseconds(d); got != want {
			t.Errorf("milliseconds(%v) = %q, want %q", d, got, want)
		}
	}
	for n, want := range map[uint64]string{
		0: "0 B", 999: "999 B", 1000: "1.0 kB", 9949: "9.9 kB", 9950: "10 kB", 999_499: "999 kB", 999_500: "1.0 MB", 3_400_000_000: "3.4 GB", 1<<64 - 1: "18 EB",
	} {
		if got := size(n); got != want {
			t.Errorf("size(%d) = %q, want %q", n, got, want)
		}
	}
	for d, want := range map[time.Duration]string{
		-time.Hour: "0s", 59 * time.Second: "59s", 61 * time.Second: "1m01s", 90 * time.Minute: "1h30m", 49 * time.Hour: "2d01h",
	} {
		if got := age(now, now.Add(-d)); got != want {
			t.Errorf("age of %v = %q, want %q", d, got, want)
		}
	}
	if got := age(now, time.Time{}); got != "–" {
		t.Errorf("age of no time = %q, want a dash", got)
	}
}

func TestShellWordSurvivesAShell(t *testing.T) {
	for word, want := range map[string]string{
		"/var/lib/meshd": "/var/lib/meshd", "": "''", "my dir": "'my dir'", "it's": `'it'\''s'`, "a;b": "'a;b'", "$x": "'$x'",
	} {
		if got := textfmt.ShellWord(word); got != want {
			t.Errorf("textfmt.ShellWord(%q) = %s, want %s", word, got, want)
		}
	}
}

func TestLossOfARelayNamesThePairsOfOtherGateways(t *testing.T) {
	m := core.Matrix{Gateways: []core.MatrixGateway{{Gateway: "a"}, {Gateway: "b"}},
		Cells: [][]core.MatrixCell{{{}, {Relayed: true}}, {{}, {}}}}
	if got := strings.Join(relayLoss(m, nil), " "); !strings.Contains(got, "a with b. No other gateway relays") {
		t.Error(got)
	}
}

func TestPeerTableShowsOnlyOtherVersions(t *testing.T) {
	for theirs, want := range map[string]bool{software(): false, "meshd 0.6.0": true} {
		var out strings.Builder
		s := core.Status{Peers: []core.PeerStatus{{Gateway: "b", Software: theirs}}}
		peerTable(ctl.Status{Status: s}, nil).print(&out, false)
		if strings.Contains(out.String(), "SOFTWARE") != want || strings.Contains(out.String(), theirs) != want {
			t.Error(out.String())
		}
	}
}

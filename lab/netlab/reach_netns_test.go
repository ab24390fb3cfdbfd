//go:build integration

package netlab

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
)

// The reference deployment: 4 + 2 + 2 hosts on three LANs whose routers share an underlay.
//
//	lan10 (lb, master01-03) ── gw10 ──┐
//	lan20 (node01-02) ──────── gw20 ──┼── underlay
//	lan30 (node03-04) ──────── gw30 ──┘
func TestReferenceHostsReachOnlyTheirLAN(t *testing.T) {
	t.Parallel()
	testwait.Timed(t)
	for _, c := range []struct {
		name     string
		topology Topology
		ipv6     bool
	}{
		{"IPv4", Reference(), false}, {"IPv6", Reference6(), true},
		{"dual stack IPv4", ReferenceDual(), false}, {"dual stack IPv6", ReferenceDual(), true},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			began := time.Now()
			w := mustStart(t, c.topology)
			started := time.Since(began)
			began = time.Now()
			m := mustPingAll(t, w, PingOptions{IPv6: c.ipv6}, 16)
			pinged := time.Since(began)
			t.Logf("started in %v, pinged in %v\n%v", started, pinged, m)
			checkOwnLANOnly(t, m)
			testwait.Budget(t, "start", started, 2*time.Second)
			testwait.Budget(t, "pings", pinged, 2*time.Second)
		})
	}
}

// mustPingAll returns the first matrix in which at least want pairs answer.
func mustPingAll(t *testing.T, w *World, o PingOptions, want int) (m *Matrix) {
	t.Helper()
	testwait.Until(t, func() (err error) {
		if m, err = w.PingAll(t.Context(), o); err == nil && m.Reached() < want {
			err = fmt.Errorf("want %d pairs:\n%v", want, m)
		}
		return err
	})
	return m
}

func checkOwnLANOnly(t *testing.T, m *Matrix) {
	t.Helper()
	if m.Reached() != 16 || m.Total() != 56 {
		t.Errorf("%d/%d pairs answer, want 16/56", m.Reached(), m.Total())
	}
	lan := map[string]int{"lb": 10, "master01": 10, "master02": 10, "master03": 10, "node01": 20, "node02": 20, "node03": 30, "node04": 30}
	for i, from := range m.Hosts {
		for j, to := range m.Hosts {
			if answered := m.RTT[i][j] >= 0; answered != (lan[from] == lan[to]) {
				t.Errorf("%s→%s: answered %v", from, to, answered)
			}
		}
	}
}

// routed joins the sites of a reference deployment by static routes on forwarding routers.
func routed(t Topology) Topology {
	for _, router := range t.Routers() {
		h := t.Host(router)
		h.Forward = true
		for _, other := range t.Routers() {
			if other == router {
				continue
			}
			o := t.Host(other)
			for _, a := range o.Interfaces[1].Addrs {
				h.Routes = append(h.Routes, Route{Dst: a.Masked(), Via: o.Addr(a.Addr().Is6())})
			}
		}
	}
	return t
}

func TestStaticRoutesJoinTheSites(t *testing.T) {
	t.Parallel()
	topology := ReferenceDual()
	topology.AddSite(Site{Number: 40, LAN: DualStack, Underlay: DualStack, Hosts: []SiteHost{{"node05", 101}, {"node06", 102}}})
	w := mustStart(t, routed(topology))
	for _, ipv6 := range []bool{false, true} {
		began := time.Now()
		m, err := w.PingAll(t.Context(), PingOptions{IPv6: ipv6, Timeout: testwait.Deadline})
		if err != nil {
			t.Fatal(err)
		}
		t.Logf("%v\n%v", time.Since(began), m)
		if m.Reached() != 90 || m.Total() != 90 {
			t.Errorf("IPv6 %v: %d/%d pairs answer, want 90/90", ipv6, m.Reached(), m.Total())
		}
	}
}

func TestStaticRoutesFillTheReferenceTable(t *testing.T) {
	t.Parallel()
	w := mustStart(t, routed(Reference()))
	m, err := w.PingAll(t.Context(), PingOptions{Timeout: testwait.Deadline})
	if err != nil {
		t.Fatal(err)
	}
	if m.Reached() != 56 || m.Total() != 56 {
		t.Errorf("%d/%d pairs answer, want 56/56\n%v", m.Reached(), m.Total(), m)
	}
}

func TestPingAllNeedsAddresses(t *testing.T) {
	t.Parallel()
	w := mustStart(t, Reference())
	_, err := w.PingAll(t.Context(), PingOptions{IPv6: true})
	if want := "ping: host lb has no address of that family"; err == nil || err.Error() != want {
		t.Errorf("got %v, want %s", err, want)
	}
}

func TestPingGivesUpWithItsContext(t *testing.T) {
	t.Parallel()
	w := mustStart(t, Reference())
	if _, err := w.Host("lb").Ping(t.Context(), w.Host("master01").Addr()); err != nil {
		t.Error(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
	defer cancel()
	if _, err := w.Host("lb").Ping(ctx, w.Host("node01").Addr()); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("got %v, want %v", err, context.DeadlineExceeded)
	}
}

func TestTrafficFlowsBothWays(t *testing.T) {
	t.Parallel()
	testwait.Timed(t)
	w := mustStart(t, routed(Reference()))
	for _, o := range []ThroughputOptions{
		{From: "master01", To: "node01", Streams: 4, Duration: 200 * time.Millisecond},
		{From: "master01", To: "node01", Duration: 200 * time.Millisecond, Reverse: true},
	} {
		got, err := w.Throughput(t.Context(), o)
		if err != nil {
			t.Fatal(err)
		}
		t.Log(got)
		testwait.Minimum(t, "bytes", got.Bytes, 1e6)
		if got.Streams != max(o.Streams, 1) || got.Duration < o.Duration {
			t.Errorf("got %+v for %+v", got, o)
		}
	}
	if err := w.CheckTCP(t.Context(), "master01", "node01", netip.Addr{}, 1<<20); err != nil {
		t.Error(err)
	}
}

func TestTrafficWithoutRouteIsAnError(t *testing.T) {
	t.Parallel()
	w := mustStart(t, Reference())
	ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
	defer cancel()
	err := w.CheckTCP(ctx, "master01", "node01", netip.Addr{}, 1)
	if err == nil || !strings.HasPrefix(err.Error(), "check TCP from master01 to node01: ") {
		t.Errorf("got %v, want an error that names both hosts", err)
	}
	if _, err := w.Throughput(ctx, ThroughputOptions{From: "master01", To: "node01"}); err == nil {
		t.Error("throughput without a route is no error")
	}
}

func TestFirewallTextIsApplied(t *testing.T) {
	t.Parallel()
	topology := Reference()
	topology.Host("master01").Firewall = "table inet guard {\n chain input {\n  type filter hook input priority 0; policy accept;\n" +
		"  ip saddr 192.168.10.253 icmp type echo-request drop\n }\n}\n"
	w := mustStart(t, topology)
	m := mustPingAll(t, w, PingOptions{Hosts: []string{"lb", "master01", "master02"}}, 5)
	if diff := cmp.Diff([]string{"lb→master01"}, m.Missing()); diff != "" {
		t.Errorf("pairs without answer (-want +got):\n%s", diff)
	}
}

func TestBrokenFirewallFailsTheStartAndLeavesNothing(t *testing.T) {
	t.Parallel()
	topology := Reference()
	topology.Host("gw20").Firewall = "table inet x { nonsense }"
	w, err := Start(t.Context(), topology)
	if err == nil {
		w.Close()
		t.Fatal("started")
	}
	if !strings.Contains(err.Error(), "host gw20: nft -f -: ") || !strings.Contains(err.Error(), "syntax error") {
		t.Errorf("got %v, want what nft said on gw20", err)
	}
	if strings.Contains(err.Error(), "left over") {
		t.Errorf("leftovers: %v", err)
	}
}

func TestMTUOfAnInterfaceHolds(t *testing.T) {
	t.Parallel()
	topology := Reference()
	topology.Host("lb").Interfaces[0].MTU = 1300
	w := mustStart(t, topology)
	ping := func(size string) error {
		_, err := w.Host("master01").Run(t.Context(), "ping", "-c1", "-W1", "-Mdo", "-s", size, "192.168.10.253")
		return err
	}
	if err := ping("1272"); err != nil { // 1272 + 8 (ICMP) + 20 (IPv4) = 1300
		t.Error(err)
	}
	if err := ping("1273"); err == nil {
		t.Error("1301 bytes reach a host with MTU 1300")
	}
}

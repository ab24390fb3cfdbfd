package metrics

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil/promlint"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/testsupport/golden"
	"github.com/planetmesh/planetmesh/meshd/internal/attach"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay/core"
)

type fixed struct{ status ctl.Status }

func (f fixed) StatusForHealth(context.Context) ctl.Status { return f.status }
func (fixed) Limits() []core.Limit {
	return []core.Limit{{Name: "acl_rules", Used: 3, Max: 2000}}
}

// newStatus has every metric, and the inputs that could make two samples alike or a label invalid.
func newStatus() fixed {
	now, prefix := time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC), netip.MustParsePrefix
	peer := func(site string, state core.PeerState) core.PeerStatus {
		return core.PeerStatus{
			Gateway: "gw-" + site, Site: site, State: state, RTT: 20 * time.Millisecond, Loss: 0.25, RxBytes: 1, TxBytes: 2, NotAfter: now.Add(time.Hour),
		}
	}
	relayed, tls, namesake := peer("b", core.PeerUp), peer("c", core.PeerUp), peer("b", core.PeerKnown)
	relayed.Relayed, relayed.Relay, relayed.Software = true, "gw-c", "a\"} 1\n\\\xff"
	tls.TLS, tls.Ephemeral = true, true
	relayed.Queue = &core.QueueStatus{Rate: 8e6, Delay: 3 * time.Millisecond, Drops: 9}
	direct := core.PathStatus{Kind: "direct", Address: netip.MustParseAddrPort("192.0.2.2:17946"), RTT: time.Millisecond, Loss: 0.5}
	relayed.Paths, relayed.PathReason = []core.PathStatus{direct, direct, {Kind: "relay", Relay: "gw-c", Loss: 0.25}}, "loss"
	tls.Paths, tls.Blocked = []core.PathStatus{direct}, true
	namesake.Organisation = "other"
	laptop := peer("g", core.PeerUnreachable)
	laptop.Intermittent = true
	return fixed{ctl.Status{
		Status: core.Status{
			Time: now, Mesh: core.MeshStatus{Name: "planet"}, Findings: []core.Finding{{Check: check.RPFilter}, {Check: check.NAT, Note: true}},
			Self: core.SelfStatus{
				Gateway: "gw-a", Site: "a", Datapath: core.DatapathUserspace, NAT: core.NATCone, Issuers: []string{"gw-a"},
				OffersExit: true, ExitUsers: []string{"b"}, ExitNodes: []string{"d"}, SNAT: []netip.Prefix{prefix("10.1.0.0/24")},
				Domains: []string{"corp.example"}, DNSServers: []core.DNSServerStatus{{Zone: "corp.example", State: "up"},
					{Zone: "corp.example", State: "down"}},
				NotAfter: now.Add(time.Hour), CANotAfter: now.Add(2 * time.Hour), Queue: &core.QueueStatus{Rate: 16e6, Delay: 4 * time.Millisecond,
					Bytes: 1500},
			},
			Peers: []core.PeerStatus{
				peer("b", core.PeerExpired), relayed, namesake, tls, peer("c", core.PeerUnreachable),
				peer("d", core.PeerUnreachable), peer("e", core.PeerRevoked), peer("f", core.PeerLeft), laptop,
			},
			Routes: []core.RouteStatus{
				{Prefix: prefix("10.1.0.0/24"), Gateway: "gw-a", Site: "a", Local: true, Carrier: "gw-a"},
				{Prefix: prefix("10.1.1.0/24"), Gateway: "gw-a", Site: "a", Local: true, Carrier: "gw-a2"},
				{Prefix: prefix("10.2.0.0/24"), Gateway: "gw-b", Site: "b", Standby: []string{"gw-b2"}},
				{Prefix: prefix("10.4.0.0/24"), Gateway: "gw-d", Site: "d"},
				{Prefix: prefix("10.99.0.1/32"), Gateway: "gw-g", Site: "g"},
			},
			Conflicts: make([]core.ConflictStatus, 1), Refused: make([]core.RefusedStatus, 2),
			Counters: map[string]uint64{"link.probes": 7, "link.replay": 3, "future.new-reason.x": 4, equivocating: 1},
		},
		Attachments: []attach.Status{
			{Name: "r30", Mode: "static", State: attach.StateUp, Counters: attach.Counters{RxBytes: 5, TxBytes: 6, Dropped: map[string]uint64{"source": 1}}},
			{
				Name: "vpn", Mode: attach.ModeServer, State: attach.StateUp,
				Expires: map[string]time.Time{"ca": now.Add(time.Hour), "crl": now},
			},
			{Name: "phone", Mode: attach.ModeWireGuard, State: attach.StateConnecting},
		},
	}}
}

func scrape(t *testing.T, source Source) string {
	t.Helper()
	w := httptest.NewRecorder()
	Handler(source, "meshd test").ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/metrics", nil))
	if w.Code != http.StatusOK {
		t.Fatalf("status %d: %s", w.Code, w.Body)
	}
	return w.Body.String()
}

// The golden file is a promise: dashboards and alerts depend on its names and labels.
func TestStatusBecomesMetrics(t *testing.T) {
	golden.Check(t, "metrics.txt", strings.Join(regexp.MustCompile(`(?m)^(# TYPE )?meshd_.*\n`).FindAllString(scrape(t, newStatus()), -1), ""))
}

func TestMetricsFollowTheConventionsOfPrometheus(t *testing.T) {
	for _, source := range []fixed{newStatus(), {}} {
		text := scrape(t, source)
		if problems, err := promlint.New(strings.NewReader(text)).Lint(); err != nil || len(problems) > 0 {
			t.Errorf("lint: %v, %v", problems, err)
		}
		seen := make(map[string]bool)
		for line := range strings.Lines(text) {
			series := line[:strings.LastIndexByte(line, ' ')]
			if seen[series] && !strings.HasPrefix(series, "#") {
				t.Errorf("%s occurs twice", series)
			}
			seen[series] = true
		}
	}
}

var metricName = regexp.MustCompile(`\b(meshd|process)_[a-z_]+`)

func TestEveryMetricIsDocumented(t *testing.T) {
	page, err := os.ReadFile("../../../docs/reference/metrics.md")
	if err != nil {
		t.Fatal(err)
	}
	text := scrape(t, newStatus())
	for _, m := range regexp.MustCompile(`# TYPE (meshd_\w+)`).FindAllStringSubmatch(text, -1) {
		if !strings.Contains(string(page), fmt.Sprintf("`%s`", m[1])) {
			t.Errorf("docs/reference/metrics.md lacks %s", m[1])
		}
	}
	checkExported(t, "docs/reference/metrics.md", string(page))
}

func checkExported(t *testing.T, file, text string) {
	t.Helper()
	exported := scrape(t, newStatus())
	for _, name := range metricName.FindAllString(text, -1) {
		if !strings.Contains(exported, "# TYPE "+name+" ") {
			t.Errorf("%s names %s, which meshd does not export", file, name)
		}
	}
}

package doctor

import (
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/meshd/internal/attach"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// hub returns a daemon with attached peers, which has traced a flow.
func hub(from, to string) *daemon {
	row := func(name, mode string, state attach.State, prefix string) attach.Status {
		return attach.Status{Name: name, Mode: mode, State: state, Prefixes: []netip.Prefix{netip.MustParsePrefix(prefix)}}
	}
	d := new(daemon)
	d.Self.Site = "hq"
	d.diagnosis.Flow = core.Flow{From: netip.MustParseAddr(from), To: netip.MustParseAddr(to)}
	d.Attachments = []attach.Status{
		row("vpn", attach.ModeServer, attach.StateUp, "10.8.0.0/24"),
		row("vpn/Eva Lind", attach.ModeClient, attach.StateUp, "10.8.0.3/32"),
		row("vpn/branch", attach.ModeClient, attach.StateDown, "10.9.0.0/24"),
		row("phone", attach.ModeWireGuard, attach.StateDown, "10.7.0.2/32"),
	}
	return d
}

func traced(t *testing.T, d *daemon) Report {
	t.Helper()
	r, err := Doctor{Daemon: client{d}}.Examine(t.Context(), ctl.DiagnoseRequest{To: d.diagnosis.Flow.To.String()})
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func TestFlowOfAnAttachedPeerWithoutASession(t *testing.T) {
	for _, tt := range []struct {
		name, from, to     string
		pair               bool
		findings, warnings int
	}{
		{"a connected client", "10.8.0.3", "192.168.1.5", false, 0, 0},
		{"the server itself", "10.8.0.1", "10.8.0.3", false, 0, 0},
		{"an absent source", "10.8.0.2", "192.168.1.5", false, 1, 1},
		{"an absent destination", "192.168.1.5", "10.8.0.2", false, 1, 1},
		{"a host behind an absent router", "10.9.0.7", "192.168.1.5", false, 1, 1},
		{"an idle phone", "10.7.0.2", "192.168.1.5", false, 1, 0},
		{"a client that may be at the other gateway", "10.8.0.2", "192.168.1.5", true, 1, 0},
	} {
		d := hub(tt.from, tt.to)
		if tt.pair {
			d.Peers = []core.PeerStatus{{Site: "hq", State: core.PeerUp}}
		}
		if r := traced(t, d); len(r.Findings) != tt.findings || r.Warnings() != tt.warnings {
			t.Errorf("%s: got %+v", tt.name, r.Findings)
		}
	}
}

func TestFixOfADeniedClientNamesItsCertificate(t *testing.T) {
	for from, want := range map[string]string{"10.8.0.3": "cert:hq/Eva_Lind", "10.8.0.2": "cert:hq/COMMON-NAME"} {
		d := hub(from, "192.168.1.5")
		d.diagnosis.Findings = []core.Finding{{Check: check.ACLDenied, Fix: "add a rule"}}
		found := traced(t, d).Findings
		if fix := found[len(found)-1].Fix; !strings.Contains(fix, want+" instead of "+from) {
			t.Errorf("%s: %s", from, fix)
		}
	}
}

func TestRouteWithinThePrefixOfAnAbsentRouter(t *testing.T) {
	for _, tt := range []struct {
		name     string
		prefix   string
		local    bool
		findings int
	}{
		{"a LAN with a longer prefix", "10.9.0.0/25", true, 0},
		{"another gateway with a longer prefix", "10.9.0.0/25", false, 0},
		{"another gateway with the same prefix", "10.9.0.0/24", false, 0},
		{"this gateway's announcement of the router's prefix", "10.9.0.0/24", true, 1},
		{"an aggregate", "10.9.0.0/16", true, 1},
		{"a longer prefix for other addresses", "10.9.0.128/25", false, 1},
	} {
		d := hub("192.168.1.5", "10.9.0.7")
		d.Routes = []core.RouteStatus{{Prefix: netip.MustParsePrefix(tt.prefix), Local: tt.local}}
		if r := traced(t, d); len(r.Findings) != tt.findings {
			t.Errorf("%s: got %+v", tt.name, r.Findings)
		}
	}
}

func TestAbsentRouterThatTheTraceReportsIsOneFinding(t *testing.T) {
	d := hub("192.168.1.5", "10.9.0.7")
	d.diagnosis.Findings = []core.Finding{{Check: check.AttachmentDown}}
	if r := traced(t, d); len(r.Findings) != 1 {
		t.Errorf("got %+v", r.Findings)
	}
}

func TestMissingAnswerNamesTheAttachedPeerOfTheDestination(t *testing.T) {
	for _, tt := range []struct {
		from, to string
		named    bool
	}{
		{"192.168.1.5", "10.8.0.3", true},
		{"10.8.0.3", "192.168.1.5", false},
	} {
		d := hub(tt.from, tt.to)
		d.Attachments[1].Heard = time.Date(2026, 5, 4, 12, 30, 15, 0, time.Local)
		d.diagnosis.Findings = []core.Finding{{Check: check.NoAnswer}}
		cause := traced(t, d).Findings[0].Cause
		if named := strings.Contains(cause, "vpn/Eva Lind") && strings.Contains(cause, "12:30:15"); named != tt.named {
			t.Errorf("to %s: got %q", tt.to, cause)
		}
	}
}

func TestAbsentDestinationReplacesTheMissingAnswer(t *testing.T) {
	d := hub("192.168.1.5", "10.8.0.2")
	d.diagnosis.Findings = []core.Finding{{Check: check.NoAnswer}}
	if r := traced(t, d); len(r.Findings) != 1 || r.Findings[0].Check != check.AttachmentDown {
		t.Errorf("got %+v", r.Findings)
	}
}

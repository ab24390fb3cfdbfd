package command

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// carries is how scripts on gateways read the routes.
const carries = `#!/bin/sh
meshd routes --json | tr -d ' \n' | grep -q '"prefix":"192.168.2.0/24"[^}]*"gateway":"\([^"]*\)","local":true[^}]*"carrier":"\1"'
`

// Both ways to ask succeed on the gateway that carries the prefix.
func TestCheckForKeepalived(t *testing.T) {
	if !strings.Contains(readDoc(t, "keepalived.md"), "meshd health --prefix 192.168.2.0/24") {
		t.Error("docs/keepalived.md has another check")
	}
	dir := t.TempDir()
	fake := "#!/bin/sh\n[ \"$*\" = 'routes --json' ] && cat " + filepath.Join(dir, "routes") + "\n"
	if err := os.WriteFile(filepath.Join(dir, "meshd"), []byte(fake), 0o700); err != nil {
		t.Fatal(err)
	}
	shared, other := netip.MustParsePrefix("192.168.2.0/24"), netip.MustParsePrefix("192.168.3.0/24")
	for _, tt := range []struct {
		name   string
		routes []core.RouteStatus
		ok     bool
	}{
		{"here", []core.RouteStatus{{Prefix: shared, Gateway: "gw-a", Local: true, Carrier: "gw-a"}}, true},
		{"at the other one", []core.RouteStatus{{Prefix: shared, Gateway: "gw-a", Local: true, Carrier: "gw-a2"}, {Prefix: other, Gateway: "gw-a", Local: true, Carrier: "gw-a"}}, false},
		{"another prefix", []core.RouteStatus{{Prefix: other, Gateway: "gw-a", Local: true, Carrier: "gw-a"}}, false},
		{"of another site", []core.RouteStatus{{Prefix: shared, Gateway: "gw-b", Carrier: "gw-b"}}, false},
	} {
		b, err := json.MarshalIndent(ctl.Routes{Version: 1, Routes: tt.routes}, "", "  ")
		if err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(dir, "routes"), b, 0o600); err != nil {
			t.Fatal(err)
		}
		cmd := exec.Command("sh", "-c", carries)
		cmd.Env = append(os.Environ(), "PATH="+dir+":"+os.Getenv("PATH"))
		if out, err := cmd.CombinedOutput(); (err == nil) != tt.ok {
			t.Errorf("%s: %v, want success %t\n%s", tt.name, err, tt.ok, out)
		}
		s := ctl.Status{Status: core.Status{Self: core.SelfStatus{Gateway: "gw-a"}, Routes: tt.routes}}
		if line, err := health(s, []netip.Prefix{shared}); (err == nil) != tt.ok {
			t.Errorf("%s: health says %q, %v, want success %t", tt.name, line, err, tt.ok)
		}
	}
}

func TestHealthWithoutPrefix(t *testing.T) {
	peer := func(states ...core.PeerState) (s ctl.Status) {
		for _, state := range states {
			s.Peers = append(s.Peers, core.PeerStatus{State: state})
		}
		return s
	}
	for want, s := range map[string]ctl.Status{
		"0 of 0 other gateways up": peer(),
		"1 of 2 other gateways up": peer(core.PeerUp, core.PeerUnreachable),
		"":                         peer(core.PeerUnreachable),
	} {
		if line, err := health(s, nil); line != want || (err == nil) != (want != "") {
			t.Errorf("health %q, %v, want %q", line, err, want)
		}
	}
}

func TestHealthCountsWorkingTunnelsToOtherSites(t *testing.T) {
	lan := netip.MustParsePrefix("192.168.1.0/24")
	standby := core.PeerStatus{Gateway: "gw-a2", Site: "a", State: core.PeerUp}
	remote := func(p core.PeerStatus) []core.PeerStatus {
		p.Gateway = "gw-b"
		p.Site = "b"
		p.State = cmp.Or(p.State, core.PeerUnreachable)
		return []core.PeerStatus{standby, p}
	}
	for _, c := range []struct {
		peers   []core.PeerStatus
		healthy bool
		says    string
	}{
		{remote(core.PeerStatus{}), false, "no gateway of another site answers"},
		{remote(core.PeerStatus{Blocked: true}), false, "gateway gw-b: it answers probes, but WireGuard"},
		{remote(core.PeerStatus{OneWay: true}), false, "has no tunnel to this gateway"},
		{remote(core.PeerStatus{Intermittent: true}), true, ""},
		{remote(core.PeerStatus{State: core.PeerUp, TxBytes: 148}), true, "unknown: no WireGuard packet has arrived yet from gw-b"},
	} {
		var s ctl.Status
		s.Self = core.SelfStatus{Gateway: "gw-a", Site: "a"}
		s.Routes = []core.RouteStatus{{Prefix: lan, Local: true, Carrier: "gw-a"}}
		s.Peers = c.peers
		if line, err := health(s, nil); (err == nil) != c.healthy || !strings.Contains(fmt.Sprint(line, err), c.says) {
			t.Errorf("health says %q, %v; want %q", line, err, c.says)
		}
		if line, err := health(s, []netip.Prefix{lan}); err != nil || !strings.Contains(line, c.says) {
			t.Errorf("health --prefix says %q, %v; want no failover, and %q", line, err, c.says)
		}
	}
}

func TestHealthTellsFaultsFromWhatIsUnknown(t *testing.T) {
	var s ctl.Status
	for _, check := range []string{"lan-silent", "exit-source"} {
		s.Findings = []core.Finding{{Check: check, Cause: "silence", Fix: "look"}}
		if line, err := health(s, nil); err == nil {
			t.Errorf("with the warning %s, health says %q", check, line)
		}
		s.Findings[0].Note = true
		if line, err := health(s, nil); err != nil || !strings.HasSuffix(line, "; unknown: silence") {
			t.Errorf("with the note %s, health says %q, %v", check, line, err)
		}
	}
	s.Findings = nil
	s.Self = core.SelfStatus{ExitNode: "hq", ExitGateway: "gw-hq"}
	s.Peers = []core.PeerStatus{{Gateway: "gw-hq", Site: "hq", State: core.PeerUp, HasWarnings: true}}
	if line, err := health(s, nil); err != nil || !strings.Contains(line, "unknown: exit gateway gw-hq") {
		t.Errorf("without the warnings of the exit, health says %q, %v", line, err)
	}
	s.PeerFindings = []core.GatewayFindings{{Gateway: "gw-hq", Site: "hq", Findings: []core.Finding{{Check: "exit-source"}}}}
	if line, err := health(s, nil); err == nil {
		t.Errorf("with a broken exit, health says %q", line)
	}
}

func TestGatewayOfAPairThatReachesNobodyGivesUpTheAddress(t *testing.T) {
	lan := netip.MustParsePrefix("192.168.1.0/24")
	var s ctl.Status
	s.Self = core.SelfStatus{Gateway: "gw-a", Site: "1"}
	s.Routes = []core.RouteStatus{{Prefix: lan, Local: true, Carrier: "gw-a"}}
	down := func(site string) core.PeerStatus {
		return core.PeerStatus{Site: site, State: core.PeerUnreachable}
	}
	blocked := core.PeerStatus{Site: "2", State: core.PeerUnreachable, Blocked: true}
	for name, tt := range map[string]struct {
		peers  []core.PeerStatus
		active bool
	}{
		"nobody answers":          {[]core.PeerStatus{down("1"), down("2")}, false},
		"no standby":              {[]core.PeerStatus{down("2")}, true},
		"the standby answers":     {[]core.PeerStatus{{Site: "1", State: core.PeerUp}, down("2")}, true},
		"the other site is there": {[]core.PeerStatus{down("1"), blocked}, true},
	} {
		s.Peers = tt.peers
		if line, err := health(s, []netip.Prefix{lan}); (err == nil) != tt.active {
			t.Errorf("%s: health --prefix says %q, %v", name, line, err)
		}
	}
}

func TestIdleTunnelsBesideABlockedTunnelAreUnknown(t *testing.T) {
	var s ctl.Status
	s.Peers = []core.PeerStatus{{Gateway: "hub", Site: "2", State: core.PeerUnreachable, Blocked: true}, {Site: "3", State: core.PeerUp}}
	if line, err := health(s, nil); err != nil || !strings.Contains(line, "unknown: whether the fault that blocks the tunnel to hub") {
		t.Errorf("health says %q, %v", line, err)
	}
}

func TestHealthAndPolicyShowSayThatTheGatewayFailsClosed(t *testing.T) {
	var s ctl.Status
	s.Findings = []core.Finding{{Check: "policy-missing"}}
	if line, err := health(s, nil); err == nil || !strings.Contains(err.Error(), "denied") {
		t.Errorf("health says %q, %v", line, err)
	}
	lan := netip.MustParsePrefix("192.168.1.0/24")
	s.Self.Gateway, s.Routes = "gw-a", []core.RouteStatus{{Prefix: lan, Local: true, Carrier: "gw-a"}}
	if line, err := health(s, []netip.Prefix{lan}); err != nil || !strings.Contains(line, "denied") {
		t.Errorf("health --prefix says %q, %v", line, err)
	}
	for _, by := range []string{"", "gw-a"} {
		var out strings.Builder
		printPolicy(&out, &out, core.Policy{By: by, Missing: "restored"})
		if got := out.String(); strings.Contains(got, "allowed") || !strings.Contains(got, "denied") {
			t.Errorf("policy show says %q", got)
		}
	}
}

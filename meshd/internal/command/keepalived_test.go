package command

import (
	"encoding/json"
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
		{"at the other one", []core.RouteStatus{{Prefix: shared, Gateway: "gw-a", Local: true, Carrier: "gw-a2"},
			{Prefix: other, Gateway: "gw-a", Local: true, Carrier: "gw-a"}}, false},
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
		if verdict := s.Health([]netip.Prefix{shared}); verdict.Healthy != tt.ok {
			t.Errorf("%s: health says %+v, want success %t", tt.name, verdict, tt.ok)
		}
	}
}

func TestPolicyShowSaysThatTheGatewayFailsClosed(t *testing.T) {
	for _, by := range []string{"", "gw-a"} {
		var out strings.Builder
		printPolicy(&out, &out, core.Policy{By: by, Missing: "restored"})
		if got := out.String(); strings.Contains(got, "allowed") || !strings.Contains(got, "denied") {
			t.Errorf("policy show says %q", got)
		}
	}
}

package doctor

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/diagnostics/check/checktest"
	"github.com/planetmesh/planetmesh/meshd/internal/attach"
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay/core"
)

type daemon struct {
	ctl.Status
	diagnosis core.Diagnosis
	err       error // of Diagnose
}

type client struct{ *daemon }

func (client) About(context.Context) (ctl.About, error)     { return ctl.About{}, nil }
func (c client) Status(context.Context) (ctl.Status, error) { return c.daemon.Status, nil }
func (c client) Diagnose(context.Context, ctl.DiagnoseRequest) (core.Diagnosis, error) {
	return c.diagnosis, c.err
}

func TestFindingsFollowFromTheStatus(t *testing.T) {
	filtered := []core.Finding{{Check: check.UDPPortFiltered, Note: true}}
	for want, change := range map[string]func(d *daemon){
		"":                                   func(*daemon) {},
		"of-a-later-release":                 func(d *daemon) { d.Findings = []core.Finding{{Check: checktest.Named("of-a-later-release")}} },
		"(udp-port-filtered)":                func(d *daemon) { d.Findings = filtered },
		"udp-port-filtered peer-down":        func(d *daemon) { d.Findings, d.Peers[1].State = filtered, core.PeerKnown },
		"udp-port-filtered (no-direct-path)": func(d *daemon) { d.Findings, d.Peers[1].Relayed = filtered, true },
		"udp-port-filtered": func(d *daemon) {
			d.Findings, d.Peers[1].Paths = filtered, []core.PathStatus{{Kind: "direct"}, {Kind: "second-port", InUse: true}}
		},
		"(uplink-down)": func(d *daemon) {
			d.Findings, d.Peers[1].Paths = []core.Finding{{Check: check.UplinkDown, Note: true}},
				[]core.PathStatus{{Kind: "second-port", InUse: true}}
		},
		"(udp-port-filtered) (nat)": func(d *daemon) {
			d.Findings, d.Self.NAT, d.Peers[1].State, d.Peers[1].Intermittent = filtered, core.NATSymmetric, core.PeerUnreachable, true
		},
		"(slow-cipher)": func(d *daemon) { d.Status.Self.Cipher = "generic" },
		"(packet-drops)": func(d *daemon) {
			d.Counters = map[string]uint64{"datapath.source_not_allowed": 100, "link.receive_buffer_full": 3}
		},
		"(nat)":                 func(d *daemon) { d.Self.NAT = core.NATSymmetric },
		"(path-mtu)":            func(d *daemon) { d.Peers[0].MTU = 1312 },
		"(single-issuer)":       func(d *daemon) { d.Self.Issuers, d.Peers[0].Issuer = d.Self.Issuers[:1], false },
		"(route-collision)":     func(d *daemon) { d.Refused = []core.RefusedStatus{{Filtered: true}} },
		"issuer-down peer-down": func(d *daemon) { d.Self.Issuer, d.Peers[0].State = false, core.PeerUnreachable },
		"no-known-address peer-expired peer-down": func(d *daemon) {
			d.Peers[0].State, d.Peers[1].State = core.PeerUnreachable, core.PeerExpired
		},
	} {
		d := &daemon{Status: ctl.Status{Status: core.Status{
			Time: time.Now(), Self: core.SelfStatus{Gateway: "a", MTU: 1420, Issuer: true, Issuers: []string{"a", "b"}},
			Peers: []core.PeerStatus{{Gateway: "b", State: core.PeerUp, Issuer: true}, {Gateway: "c", State: core.PeerUp}},
		}}}
		change(d)
		r, err := Doctor{Daemon: client{d}, Load: func(string) (*conf.Config, error) { return conf.Default(), nil }}.Examine(t.Context(), ctl.DiagnoseRequest{})
		var got []string
		for _, f := range r.Findings {
			if got = append(got, f.Check.String()); f.Note {
				got[len(got)-1] = "(" + f.Check.String() + ")"
			}
			if strings.Contains(f.Command, "reboot") {
				t.Errorf("the text of a warning became the command %q", f.Command)
			}
		}
		if err != nil || strings.Join(got, " ") != want {
			t.Errorf("found %q, %v; want %q", got, err, want)
		}
	}
}

// The peer counts as up for a minute after its last packet.
func TestLockedOutPeerIsNamedWithTheFix(t *testing.T) {
	for _, state := range []attach.State{attach.StateUp, attach.StateDown} {
		found := ofAttachments([]attach.Status{{Name: "r2", Mode: attach.ModeWireGuard, State: state, LockedOut: true, LastError: "its clock went back"}})
		if want := "peer r2 is locked out: its clock went back; run meshd reload to let it in"; len(found) != 1 || found[0].Cause != want {
			t.Errorf("%s: got %+v, want %q", state, found, want)
		}
	}
}

func TestMTUCommandLeavesAValidConfiguration(t *testing.T) {
	for _, text := range []string{"", "port: 9", "mtu: 9000\n", "mtu: 9000\nport: 9\n", "log:\n  level: debug\n"} {
		file := filepath.Join(t.TempDir(), "it's $x.yaml")
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		out, err := exec.CommandContext(t.Context(), "sh", "-c", setMTUCommand(file, 1360)).CombinedOutput()
		c, loadErr := conf.Load(file)
		if err != nil || loadErr != nil || c.MTU != 1360 || (c.Port == 9) != strings.Contains(text, "port") {
			t.Errorf("%q: %s %v %v: %s", text, out, err, loadErr, fmt.Sprint(c))
		}
	}
}

func TestCollisionWithAPushedRouteNamesDHCP(t *testing.T) {
	found := OfRoutes(nil, []core.RefusedStatus{{Pushed: true}})
	if len(found) != 1 || !strings.Contains(found[0].Fix, "DHCP") {
		t.Errorf("got %+v, want a fix that names DHCP", found)
	}
}

//go:build integration && linux

package fw

import (
	"encoding/json"
	"net/netip"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// withAllFeatures returns a state whose tables have the rules of nearly all features.
func withAllFeatures(t *testing.T) Desired {
	p := netip.MustParsePrefix
	lans := []netip.Prefix{p("192.168.10.0/24"), p("fd10::/64")}
	remote := []netip.Prefix{p("192.168.20.0/24"), p("fd20::/64")}
	uplinks := []string{"wan0"}
	const acl = `group both = 192.168.20.7, fd20::7
		group here = 10.200.1.0/25, fd99::/65
		allow from site:far to any tcp 22
		deny from group:both to group:here sctp 1-1023
		deny from group:both to group:here icmp
		deny from 192.168.20.8 to group:here
		outbound deny from group:here to group:both udp 9
		deny from any to any`
	return Desired{
		MTU: 1420, Restrict: true, Prefixes: lans, Granted: lans, Remote: remote, Masquerade: lans,
		Address: netip.MustParseAddr("fd00::1"), Source: netip.MustParseAddr("192.168.10.0"), Own: []netip.Prefix{p("192.0.2.1/32")},
		ErrorSource: netip.MustParseAddr("192.168.10.0"),
		Map:         meshtypes.PrefixMap{{LAN: lans[0], Mesh: p("10.200.1.0/24")}, {LAN: lans[1], Mesh: p("fd99::/64")}},
		Attached:    []Attached{{Link: "wg0", MTU: 1420}},
		Policy:      mustFilter(t, acl),
		Exit:        Exit{Uplinks: uplinks, Internet: []netip.Prefix{p("198.51.100.0/24")}},
		ExitClient:  ExitClient{Enabled: true, Uplinks: uplinks, Senders: lans, Local: lans},
		KillSwitch:  KillSwitch{Senders: []hostnet.Sender{{From: lans[0]}}, Mesh: remote, Uplinks: uplinks},
		Egress: Egress{
			Uplinks: uplinks, Inner: []string{"cal*"}, Bridges: []string{"br0"}, Mesh: remote, Own: lans, Ports: []uint16{17946},
			Addresses: []netip.Prefix{p("192.0.2.1/32")}, Shared: []Subnet{{"wan0", remote[0]}},
		},
		Ports:        Ports{Outer: 17946, Inner: 40000},
		Expiries:     []Expiry{{At: time.Now().Add(time.Hour), Prefixes: remote}},
		CountTransit: true, CountUntracked: true, CountSources: true,
	}
}

// The arguments with which nft loads the files of saveRuleset.
var savedRulesets = []string{"-f saved.nft", "-j -f saved.json"}

// saveRuleset saves the ruleset, together with a table of the administrator, in a new working directory.
func saveRuleset(t *testing.T) {
	t.Helper()
	t.Chdir(t.TempDir())
	sh(t, "nft add table inet own; nft list ruleset >saved.nft; nft -j list ruleset >saved.json")
	if !json.Valid([]byte(sh(t, "cat saved.json"))) {
		t.Error("the JSON is cut off")
	}
}

func loadRuleset(t *testing.T, when, arguments string) {
	t.Helper()
	if out, err := exec.Command("sh", "-ec", "nft flush ruleset; nft "+arguments+"; nft list table inet own").CombinedOutput(); err != nil {
		t.Errorf("%s, nft %s: %v\n%.2000s", when, arguments, err, out)
	}
}

func TestSavedRulesetLoadsAndLeavesNoOldRules(t *testing.T) {
	if !isolated(t) {
		return
	}
	d := withAllFeatures(t)
	f := mustOpen(t, "pm0")
	mustApply(t, f, d)
	saveRuleset(t)
	loadAndRepair := func(when string, files ...string) {
		t.Helper()
		for _, arguments := range files {
			loadRuleset(t, when, arguments)
			before := f.Generation()
			err := f.Repair()
			tables := sh(t, "nft list tables")
			if err != nil || f.Generation() == before || strings.Count(tables, protectedPrefix("pm0")) != 1 {
				t.Errorf("%s, after nft %s: %v, replaced: %v, tables:\n%s", when, arguments, err, f.Generation() != before, tables)
			}
		}
	}
	loadAndRepair("while the process runs", "-f saved.nft")
	// JSON has the exact name of the owned table, so the kernel refuses the file for now, and changes nothing.
	sh(t, "if nft -j -f saved.json; then exit 1; fi; nft list table inet own")
	if err := f.CloseForRestart(); err != nil {
		t.Fatal(err)
	}
	for _, arguments := range savedRulesets {
		loadRuleset(t, "between two runs", arguments)
	}
	f, err := Open(Config{Link: "pm0", Keep: true})
	if err != nil {
		t.Fatal(err)
	}
	if mustApply(t, f, d); f.Generation() == 0 {
		t.Error("the next process has adopted a saved copy")
	}
	loadAndRepair("while the next process runs", savedRulesets...)
	loadRuleset(t, "before the cleanup", "-j -f saved.json") // an nft that ignores the flags leaves a copy without an owner
	if err := f.Close(); err != nil || strings.Contains(sh(t, "nft list tables"), protectedPrefix("pm0")) {
		t.Errorf("Close = %v, and left %s", err, sh(t, "nft list tables"))
	}
}

// Whether nft 1.0.6 breaks off depends on its heap, so the test checks the order itself.
func TestOwnedTableIsNeverListedFirst(t *testing.T) {
	if !isolated(t) {
		return
	}
	f := mustOpen(t, "pm0")
	mustApply(t, f, withAllFeatures(t))
	for _, change := range []string{"true", "nft flush ruleset", "nft flush ruleset; nft add table ip own", "nft delete table ip own"} {
		sh(t, change)
		err := f.Repair()
		first, _, _ := strings.Cut(sh(t, "nft list tables"), "\n")
		if err != nil || strings.Contains(first, protectedPrefix("pm0")) {
			t.Errorf("after %q, the first is %q, and Repair returns %v", change, first, err)
		}
		before := sh(t, "nft -a list ruleset")
		if err := f.Repair(); err != nil || sh(t, "nft -a list ruleset") != before {
			t.Errorf("after %q, a second Repair has changed the ruleset, and returns %v", change, err)
		}
	}

	// At a takeover, the previous table ends later, and the kernel announces no change.
	sh(t, "nft flush ruleset")
	next, err := Open(Config{Link: "pm0", Keep: true})
	if err != nil {
		t.Fatal(err)
	}
	defer next.Close()
	mustApply(t, next, withAllFeatures(t))
	if err := f.protected.close(); err != nil {
		t.Fatal(err)
	}
	if tables := sh(t, "nft list tables"); strings.HasPrefix(tables, "table inet "+protectedPrefix("pm0")) {
		t.Errorf("after a takeover, the tables are:\n%s", tables)
	}
}

// The gateway has the overlay interface pm9 here, so the interface pm0 of the world is an uplink.
func TestSavedCopyOfTheProtectionDropsNothing(t *testing.T) {
	if !isolated(t) {
		return
	}
	lan, far := newWorld(t)
	from := mustDialUDP(t, lan, "192.168.10.2:5000", "192.168.20.2:5000")
	to := mustDialUDP(t, far, "192.168.20.2:5000", "192.168.10.2:5000")
	remote := []netip.Prefix{netip.MustParsePrefix("192.168.20.0/24")}
	egress := Egress{Uplinks: []string{"pm0"}, Mesh: remote}
	senders := []hostnet.Sender{{From: netip.MustParsePrefix("192.168.10.0/24")}}
	killSwitch := KillSwitch{Senders: senders, Mesh: remote, Uplinks: egress.Uplinks}
	var running *Firewall
	for name, install := range map[string]func() error{
		"the kill switch":                 func() error { return SetKillSwitch("pm9", killSwitch) },
		"the main table between two runs": func() error { return SetEgress("pm9", egress) },
		"the tables of a run": func() (err error) {
			if running, err = Open(Config{Link: "pm9", Keep: true}); err != nil {
				return err
			}
			return running.Apply(Desired{Egress: egress, KillSwitch: killSwitch})
		},
	} {
		for _, arguments := range savedRulesets {
			sh(t, "nft flush ruleset")
			for _, when := range []string{"at first", "in place of a saved copy"} {
				if err := install(); err != nil || passes(from, to, 200*time.Millisecond) {
					t.Fatalf("%s: nothing is dropped %s: %v", name, when, err)
				}
				saveRuleset(t)
				if running != nil {
					_ = running.Detach() // the owned table ends, or else the last check fails
				}
				loadRuleset(t, name, arguments)
				// The first write may only report the ICMP error of the kill switch.
				if !passes(from, to, 200*time.Millisecond) && !passes(from, to, 10*time.Second) {
					t.Errorf("nft %s has brought %s back", arguments, name)
				}
			}
		}
	}
}

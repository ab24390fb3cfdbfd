package router

import (
	"net/netip"
	"testing"

	"github.com/planetmesh/planetmesh/overlay/internal/host/fw"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
)

func TestEntriesAreStaleWhenTheirRouteOrNATChanges(t *testing.T) {
	list := func(text string) []netip.Prefix { return []netip.Prefix{netip.MustParsePrefix(text)} }
	const pc, far, web, uplink = "192.168.1.5", "192.168.2.5", "198.51.100.80", "203.0.113.1"
	lan := list("192.168.1.0/24")
	alone := flowPaths{announced: lan, sources: lan, generation: 1, keepsNAT: true}
	down := alone
	down.held = list("192.168.2.0/24")
	up := down
	up.routed = down.held
	public := alone
	public.routed = list("198.51.100.0/24")
	exit := up
	exit.viaExit = fw.KillSwitch{Senders: []hostnet.Sender{{From: lan[0]}}, Except: site.Private}
	static := exit
	static.viaExit.Except = append(list("198.51.100.0/24"), site.Private...)
	snat := up
	snat.announced = nil
	snat.masqueraded = lan
	for name, c := range map[string]struct {
		before, now  flowPaths
		from, to, as string
		protocol     policy.Protocol
		stale        bool
	}{
		"new route":              {alone, up, pc, far, uplink, policy.UDP, true},
		"new route, no NAT":      {alone, up, pc, far, pc, policy.UDP, false},
		"new route, container":   {alone, up, "172.17.0.2", far, "192.168.1.1", policy.UDP, false},
		"new route, internet":    {alone, up, pc, web, uplink, policy.UDP, false},
		"site is down":           {up, down, pc, far, pc, policy.TCP, false},
		"prefix is not imported": {up, alone, pc, far, pc, policy.UDP, false},
		"public prefix ends":     {public, alone, pc, web, pc, policy.UDP, true},
		"public prefix, TCP":     {public, alone, pc, web, pc, policy.TCP, false},
		"exit on":                {up, exit, pc, web, uplink, policy.UDP, true},
		"exit off":               {exit, up, pc, web, pc, policy.UDP, true},
		"exit off, new flow":     {exit, up, pc, web, uplink, policy.TCP, false},
		"exit off, other site":   {exit, up, pc, far, pc, policy.TCP, false},
		"restart with an exit":   {flowPaths{viaExit: exit.viaExit}, exit, pc, web, pc, policy.TCP, false},
		"static route added":     {exit, static, pc, web, pc, policy.UDP, true},
		"static route deleted":   {static, exit, pc, web, uplink, policy.UDP, true},
		"SNAT on":                {up, snat, far, pc, far, policy.UDP, true},
		"SNAT off":               {snat, up, far, pc, "192.168.1.1", policy.UDP, true},
		"SNAT off, TCP":          {snat, up, far, pc, "192.168.1.1", policy.TCP, false},
	} {
		parse := netip.MustParseAddr
		entry := hostnet.Connection{From: parse(c.from), To: parse(c.to), NATFrom: parse(c.as), NATTo: parse(c.to), Protocol: uint8(c.protocol)}
		tests := staleTests(c.before, c.now)
		if got := tests.match(entry); got != c.stale {
			t.Errorf("%s: stale is %t, want %t", name, got, c.stale)
		}
		if len(staleTests(c.now, c.now)) > 0 {
			t.Errorf("%s: conntrack is read without a change", name)
		}
	}

	from, to := netip.MustParseAddr(pc), netip.MustParseAddr(far)
	if !staleTests(up, alone).match(hostnet.Connection{From: from, NATFrom: from, To: to, NATTo: to, Unreplied: true}) {
		t.Error("a flow without a reply keeps its source address, although its prefix is no longer imported")
	}
}

// If the entry were deleted, the service's reply would make an outbound entry, which no later deny rule stops.
func TestConnectionToTheGatewayItselfLacksNoMasquerade(t *testing.T) {
	before := flowPaths{
		routed:      []netip.Prefix{netip.MustParsePrefix("192.168.2.0/24")},
		masqueraded: []netip.Prefix{netip.MustParsePrefix("192.168.1.0/24")},
		snatExempt:  []netip.Prefix{netip.MustParsePrefix("192.168.1.1/32")},
		generation:  1,
	}
	now := before
	now.generation++
	from := netip.MustParseAddr("192.168.2.5")
	for text, stale := range map[string]bool{"192.168.1.1": false, "192.168.1.5": true} {
		to := netip.MustParseAddr(text)
		entry := hostnet.Connection{From: from, NATFrom: from, To: to, NATTo: to, Unreplied: true}
		if got := staleTests(before, now).match(entry); got != stale {
			t.Errorf("to %v: stale is %t, want %t", to, got, stale)
		}
	}
}

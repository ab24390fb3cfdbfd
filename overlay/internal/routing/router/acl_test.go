package router

import (
	"net/netip"
	"testing"

	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

func TestVerdictOfAConntrackEntryIsPredictedFromItsAddresses(t *testing.T) {
	rules, err := policy.Parse("acl", "allow from any to any tcp 22\nallow from 10.1.0.6 to any\ndeny from any to any")
	if err != nil {
		t.Fatal(err)
	}
	p := netip.MustParsePrefix
	filter := policy.At(policy.Member{}, append([]policy.Rule{{NewOnly: true}}, rules...), nil)
	filter.OutboundRules = []policy.Rule{{From: policy.Who{Prefix: p("10.1.0.7/32")}}}
	state := State{
		Overlay: netip.MustParseAddr("fd02::1"), Routes: prefixes("10.0.0.0/8", "fd02::/64"), ViaExit: site.Internet,
		Announced: prefixes("10.1.0.0/24", "10.66.0.7/32"), Filter: filter,
		Site: &site.Model{
			Self:        site.Member{Granted: prefixes("10.1.0.0/24")},
			Attachments: []site.Attachment{{Prefixes: prefixes("10.66.0.7/32")}},
			Map:         meshtypes.PrefixMap{{LAN: p("192.168.1.0/24"), Mesh: p("10.1.0.0/24")}},
		},
	}
	denies := state.denies(hostnet.Facts{Routes: hostnet.NewRouteTable(hostnet.HostRoute{Prefix: p("10.88.0.0/16"), Interface: "podman0"})})
	for _, tt := range []struct {
		name, from, as, to string
		denied             bool
	}{
		{"allowed", "10.2.0.9", "10.2.0.9", "10.1.0.5:22", false},
		{"denied", "10.2.0.9", "10.2.0.9", "10.1.0.5:21", true},
		{"phone to LAN", "10.66.0.7", "10.66.0.7", "10.1.0.5:21", true},
		{"phone to another site", "10.66.0.7", "10.66.0.7", "10.2.0.9:21", false},
		{"LAN to phone", "192.168.1.5", "10.1.0.5", "10.66.0.7:21", true},
		{"allowed host of a mapped LAN to phone", "192.168.1.6", "10.1.0.6", "10.66.0.7:21", false},
		{"outbound", "192.168.1.5", "10.1.0.5", "10.2.0.9:21", false},
		{"outbound, by its translated source", "192.168.1.7", "10.1.0.7", "10.2.0.9:21", true},
		{"through the exit", "192.168.1.7", "10.1.0.7", "203.0.113.9:21", true},
		{"of a container", "10.88.0.2", "10.1.0.1", "10.2.0.9:21", false},
		{"from the own overlay address", "fd02::1", "fd02::1", "[fd02::2]:21", false},
		{"from the internet", "192.0.2.1", "192.0.2.1", "10.1.0.5:21", false},
	} {
		to := netip.MustParseAddrPort(tt.to)
		c := hostnet.Connection{
			From: netip.MustParseAddr(tt.from), NATFrom: netip.MustParseAddr(tt.as), To: to.Addr(), NATTo: to.Addr(),
			ToPort: to.Port(), Protocol: uint8(policy.TCP),
		}
		if got := denies(c); got != tt.denied {
			t.Errorf("%s: denied is %v", tt.name, got)
		}
		if paths := (flowPaths{routed: prefixes("10.2.0.0/16"), denies: denies}); paths.keepsInitiator(c) != (tt.name == "denied") {
			t.Errorf("%s: the entry is exempt from deletion: %v", tt.name, paths.keepsInitiator(c))
		}
	}
}

func TestFlowThroughAHostTunnelIsPredictedByTheRulesForAttachedInterfaces(t *testing.T) {
	tunnel := site.Attachment{Interface: "vtun2", HostTunnel: &site.HostTunnel{Addresses: prefixes("10.9.0.1/32")}}
	state := State{
		Routes: prefixes("10.2.0.0/24", "10.3.0.0/24"), Announced: prefixes("10.1.0.0/24"),
		Filter: policy.Filter{Within: []policy.Rule{{}}}, Site: &site.Model{Attachments: []site.Attachment{tunnel}},
	}
	denies := state.denies(hostnet.Facts{Routes: hostnet.NewRouteTable(hostnet.HostRoute{Prefix: state.Routes[0], Interface: "vtun2"})})
	from := netip.MustParseAddr("10.1.0.5")
	for address, denied := range map[string]bool{"10.2.0.9": true, "10.3.0.9": false} {
		to := netip.MustParseAddr(address)
		if got := denies(hostnet.Connection{From: from, NATFrom: from, To: to, NATTo: to}); got != denied {
			t.Errorf("to %s: denied is %v", to, got)
		}
	}
}

func TestDeniedFlowKeepsItsEntryWhileItsDestinationIsNotImported(t *testing.T) {
	denies := func(c hostnet.Connection) bool { return c.ToPort == 21 }
	tests := staleTests(flowPaths{routed: prefixes("198.51.100.0/24"), denies: denies}, flowPaths{})
	from, to := netip.MustParseAddr("10.1.0.5"), netip.MustParseAddr("198.51.100.9")
	for port, deleted := range map[uint16]bool{21: false, 22: true} {
		if got := tests.match(hostnet.Connection{From: from, NATFrom: from, To: to, NATTo: to, ToPort: port}); got != deleted {
			t.Errorf("the entry for port %d is deleted: %t", port, got)
		}
	}
}

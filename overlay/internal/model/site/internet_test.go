package site

import (
	"net/netip"
	"testing"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

func TestExitNeedsThePermissionOfAnIssuer(t *testing.T) {
	r := &record.Record{}
	r.Capabilities, r.Chain.Certificate = record.ExitsIPv4, &trust.Certificate{}
	if got := ExitOf(r); got != 0 {
		t.Errorf("without permission: %v", got)
	}
	r.Chain.Certificate.Exit = true
	if got := ExitOf(r); !got.Has(Global[0]) || got.Has(Global[2]) {
		t.Errorf("with permission: %v, want only IPv4", got)
	}
}

func TestFlowsThatBypassTheExit(t *testing.T) {
	m := &Model{
		Self:      Member{Granted: prefixes("10.1.0.0/16")},
		ExitNodes: []ID{{Name: "hq"}}, ExitNetworks: prefixes("10.1.1.0/24"), HostRouted: prefixes("198.51.100.0/24"),
	}
	for flow, want := range map[[2]string]bool{
		{"10.1.1.5", "198.51.100.1"}: true,
		{"10.1.2.5", "203.0.113.1"}:  true,
		{"10.1.1.5", "203.0.113.1"}:  false,
		{"10.1.1.5", "10.9.9.9"}:     false,
		{"10.9.9.9", "198.51.100.1"}: false,
	} {
		if got := m.BypassesExit(netip.MustParseAddr(flow[0]), netip.MustParseAddr(flow[1])); got != want {
			t.Errorf("%v: got %v", flow, got)
		}
	}
}

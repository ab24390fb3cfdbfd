package services

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/diagnostics/check/checktest"
	"github.com/planetmesh/planetmesh/overlay/core"
)

func TestStateFollowsWhatWasObserved(t *testing.T) {
	type self = core.SelfStatus
	sites := []string{"a", "b", "c"}
	lans := []netip.Prefix{netip.MustParsePrefix("10.1.0.0/24"), netip.MustParsePrefix("fd01::/64")}
	servers := func(states ...string) self {
		s := self{Domains: []string{"corp.example"}}
		for _, state := range states {
			s.DNSServers = append(s.DNSServers, core.DNSServerStatus{Zone: "corp.example", State: state})
		}
		return s
	}
	for _, tt := range []struct {
		name    string
		self    self
		warning string
		want    []State
	}{
		{"nothing", self{}, "", nil},
		{"idle exit", self{OffersExit: true}, "", []State{Unknown}},
		{"used exit", self{OffersExit: true, ExitUsers: sites}, "", []State{Active}},
		{"exit that drops", self{OffersExit: true, ExitUsers: sites}, "exit", []State{Degraded}},
		{"fallback", self{ExitNodes: sites, ExitNode: "b", ExitGateway: "gw-b"}, "", []State{Unavailable, Available, Unknown}},
		{"no exit node", self{ExitNodes: sites[:2], ExitNode: "a", ExitGateway: "gw-a", ExitProblem: "down"}, "exit", []State{Unavailable, Unavailable}},
		{"SNAT", self{SNAT: lans, SNATInUse: lans[1:]}, "", []State{Unknown, Active}},
		{"untracked SNAT", self{SNAT: lans[:1]}, "untracked", []State{Degraded}},
		{"no server", servers(), "", []State{Unknown}},
		{"before the probe", servers("unknown"), "", []State{Unknown}},
		{"all servers", servers("up", "up"), "", []State{Available}},
		{"one server", servers("down", "up"), "", []State{Degraded}},
		{"failed servers", servers("down", "refusing"), "", []State{Unavailable}},
	} {
		var got []State
		for _, service := range Of(core.Status{Self: tt.self,
			Findings: []core.Finding{{Check: checktest.Named(tt.warning)}, {Check: check.Exit, Note: true}}}) {
			got = append(got, service.State)
		}
		if !slices.Equal(got, tt.want) {
			t.Errorf("%s: got %v, want %v", tt.name, got, tt.want)
		}
	}
}

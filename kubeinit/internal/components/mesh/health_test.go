package mesh

import (
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/mesh/meshstatus"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

func TestWarningOfMeshdIsAProblem(t *testing.T) {
	status := &meshstatus.Status{Warnings: []string{"192.168.1.0/24 is not reached from here: eth1 has no carrier"}}
	status.Self.NotAfter = time.Now().Add(2 * expiryNotice)
	s := State{inv: &inventory.Inventory{}, seen: []*hostState{{host: &inventory.Host{Name: "a"}, member: true, issuer: true, status: status}}}
	if got := s.Problems(time.Now()); len(got) != 1 || !strings.Contains(got[0].Text, "eth1") {
		t.Errorf("got %v, want only the warning about eth1", got)
	}
}

// A host was revoked while it was down and absent from the inventory, and the inventory lists that host again.
func TestRevokedMemberRestartsNoOtherMember(t *testing.T) {
	member := func(name, excluded string, peers ...meshstatus.Peer) *hostState {
		status := &meshstatus.Status{Peers: peers}
		status.Self.Gateway, status.Self.Excluded = name, excluded
		return &hostState{host: &inventory.Host{Name: name}, member: true, status: status}
	}
	s := State{inv: &inventory.Inventory{}, seen: []*hostState{
		member("a", "", meshstatus.Peer{Gateway: "b", State: "up"}),
		member("b", "", meshstatus.Peer{Gateway: "a", State: "up"}),
		member("old", "removed"),
	}}
	for _, hs := range s.seen {
		if newAddressConfig(s.inv, hs.host, s.seen).cutOff {
			t.Errorf("%s counts as cut off, so new seeds would restart its meshd", hs.host.Name)
		}
	}
}

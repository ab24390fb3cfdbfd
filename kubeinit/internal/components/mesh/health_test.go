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

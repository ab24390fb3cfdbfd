package site

import (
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

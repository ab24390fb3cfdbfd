package core

import (
	"testing"

	"github.com/planetmesh/planetmesh/overlay/internal/admission/ca"
	"github.com/planetmesh/planetmesh/overlay/internal/diagnosis/wanemu"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/names"
)

// The exported constants are literals, so that the documentation shows their values.
func TestConstantsAreThoseOfTheComponents(t *testing.T) {
	for name, equal := range map[string]bool{
		"MaxCertificateLifetime": MaxCertificateLifetime == ca.CertificateLifetime,
		"MaxNames":               MaxNames == names.MaxHosts,
		"MaxPaper":               MaxPaper == ca.MaxSigningRequest,
		"MaxPolicy":              MaxPolicy == policy.MaxText,
		"MaxDistance":            MaxDistance == hostnet.MaxDistance,
		"DefaultTicketTTL":       DefaultTicketTTL == ca.DefaultTicketTTL,
		"UnlimitedUses":          UnlimitedUses == trust.UnlimitedUses,
		"Everywhere":             Everywhere == wanemu.Everywhere,
		"MaxImpairments":         MaxImpairments == wanemu.MaxImpairments,
		"MaxImpairTime":          MaxImpairTime == wanemu.MaxDuration,
	} {
		if !equal {
			t.Errorf("%s differs from the constant of its component", name)
		}
	}
}

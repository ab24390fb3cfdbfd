package overlay

import (
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"strings"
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

func TestPackageGainsNoFunctionsForMeshd(t *testing.T) {
	const limit = 199
	files, _ := filepath.Glob("*.go") // the pattern is valid
	exported := 0
	for _, name := range files {
		if strings.HasSuffix(name, "_test.go") || strings.HasSuffix(name, "_windows.go") || name == "wiring.go" {
			continue
		}
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, 0)
		if err != nil {
			t.Fatal(err)
		}
		for _, d := range file.Decls {
			if f, ok := d.(*ast.FuncDecl); ok && f.Name.IsExported() {
				exported++
			}
		}
	}
	if exported > limit {
		t.Errorf("%d exported functions and methods, want at most %d; raise the limit only for a name that other programs than meshd need", exported, limit)
	}
}

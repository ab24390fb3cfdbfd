package core

import (
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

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

// publicPackages are those of .ci/released, relative to the root of the module.
var publicPackages = []string{
	"meshd/control", "overlay", "overlay/meshnet", "overlay/meshtest",
	"overlay/openvpn", "overlay/overlaytest", "overlay/wireguard", "planet",
}

// exportedNames returns the names of a package on any platform, with their documentation. Methods and fields count too.
func exportedNames(t *testing.T, pkg string) map[string]string {
	names := make(map[string]string)
	add := func(owner string, doc *ast.CommentGroup, idents ...*ast.Ident) {
		for _, id := range idents {
			if id.IsExported() && (owner == "" || token.IsExported(owner)) {
				names[strings.TrimPrefix(owner+"."+id.Name, ".")] = doc.Text()
			}
		}
	}
	files, _ := filepath.Glob(filepath.Join("../..", pkg, "*.go")) // the pattern is valid
	for _, name := range slices.DeleteFunc(files, func(name string) bool { return strings.HasSuffix(name, "_test.go") }) {
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.ParseComments)
		if err != nil {
			t.Fatal(err)
		}
		var doc *ast.CommentGroup
		var owner string
		ast.Inspect(file, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.FuncDecl:
				owner = ""
				if n.Recv != nil {
					owner = typeName(n.Recv.List[0].Type).Name
				}
				add(owner, n.Doc, n.Name)
			case *ast.ValueSpec:
				add("", n.Doc, n.Names...)
			case *ast.Field:
				if add(owner, n.Doc, n.Names...); n.Names == nil {
					add(owner, n.Doc, typeName(n.Type))
				}
			case *ast.GenDecl:
				doc = n.Doc
				return true
			case *ast.TypeSpec:
				owner = n.Name.Name
				add("", doc, n.Name)
				return true
			case *ast.File, *ast.StructType, *ast.InterfaceType, *ast.FieldList:
				return true
			}
			return false
		})
	}
	return names
}

func typeName(e ast.Expr) *ast.Ident {
	switch e := e.(type) {
	case *ast.StarExpr:
		return typeName(e.X)
	case *ast.IndexExpr:
		return typeName(e.X)
	case *ast.SelectorExpr:
		return e.Sel
	case *ast.Ident:
		return e
	}
	return new(ast.Ident)
}

// A released name stays for ever, so each new name is a decision. What only meshd needs belongs into an internal package.
func TestAPIHasTheNamesOfTheCheckedList(t *testing.T) {
	const file = "testdata/api.txt"
	var got []string
	for _, pkg := range publicPackages {
		for name, doc := range exportedNames(t, pkg) {
			line := pkg + " " + name
			if strings.Contains(doc, "\nDeprecated: ") {
				line += " deprecated"
			}
			got = append(got, line+"\n")
		}
	}
	slices.Sort(got)
	if os.Getenv("UPDATE") != "" {
		if err := os.WriteFile(file, []byte(strings.Join(got, "")), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	want, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(slices.Collect(strings.Lines(string(want))), got); diff != "" {
		t.Errorf("the exported names differ from %s; if a program needs them, run this test with UPDATE=1:\n%s", file, diff)
	}
}

// go doc shows neither the methods nor the fields of an alias.
func TestAPIDocumentsTheMembersOfItsAliases(t *testing.T) {
	docs := exportedNames(t, "overlay/core")
	for _, alias := range []reflect.Type{reflect.TypeFor[GatewayID](), reflect.TypeFor[MeshID](), reflect.TypeFor[SettingsError]()} {
		var members []string
		for method := range reflect.PointerTo(alias).Methods() {
			members = append(members, ") "+method.Name+"(")
		}
		if alias.Kind() == reflect.Struct {
			for field := range alias.Fields() {
				members = append(members, "\t"+field.Name+" ")
			}
		}
		for _, member := range members {
			if !strings.Contains(docs[alias.Name()], member) {
				t.Errorf("the comment of %s lacks %q", alias.Name(), member)
			}
		}
	}
}

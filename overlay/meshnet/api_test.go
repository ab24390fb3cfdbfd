package meshnet_test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"strings"
	"testing"
)

// Functions, types, constants, variables, methods and fields all count. Aliases and embedded fields would export
// names that are declared elsewhere, so there are none. errors.go only repeats errors of package overlay.
func TestAtMost25ExportedNames(t *testing.T) {
	var names []string
	count := func(idents ...*ast.Ident) {
		for _, id := range idents {
			if id.IsExported() {
				names = append(names, id.Name)
			}
		}
	}
	members := func(list *ast.FieldList) {
		for _, f := range list.List {
			if count(f.Names...); f.Names == nil {
				t.Errorf("%v is embedded", f.Type)
			}
		}
	}
	for _, file := range must(filepath.Glob("*.go")) {
		if strings.HasSuffix(file, "_test.go") || file == "errors.go" {
			continue
		}
		ast.Inspect(must(parser.ParseFile(token.NewFileSet(), file, nil, 0)), func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.FuncDecl:
				count(n.Name)
				return false
			case *ast.ValueSpec:
				count(n.Names...)
			case *ast.TypeSpec:
				if _, foreign := n.Type.(*ast.SelectorExpr); foreign || n.Assign.IsValid() {
					t.Errorf("type %s has members that are declared elsewhere", n.Name)
				}
				count(n.Name)
			case *ast.StructType:
				members(n.Fields)
			case *ast.InterfaceType:
				members(n.Methods)
			}
			return true
		})
	}
	t.Logf("%d names: %v", len(names), names)
	if len(names) == 0 || len(names) > 25 {
		t.Errorf("%d exported names, want 1 to 25", len(names))
	}
}

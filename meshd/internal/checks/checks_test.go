package checks

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/planetmesh/planetmesh/internal/cli/clitest"
	"github.com/planetmesh/planetmesh/internal/testsupport/golden"
	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/generated"
)

const root = "../../../"

func TestManualHasTheCatalogue(t *testing.T) {
	const page = root + "docs/reference/doctor.md"
	want, err := generated.Replace(page, "go test ./meshd/internal/checks -update", Catalogue().Markdown())
	if err != nil {
		t.Fatal(err)
	}
	clitest.Generated(t, page, string(want), golden.Updating())
}

// meshd check would refuse to acknowledge a finding that the catalogue lacks.
func TestCatalogueHasExactlyTheChecksOfTheCode(t *testing.T) {
	testwait.Long(t) // no product code runs
	code := readSource(t, "overlay", "meshd")
	var inCode []string
	for _, file := range code.files {
		for node := range ast.Preorder(file) {
			expression := code.checkIn(file.Name.Name, node)
			if expression == nil || passedOn.MatchString(types.ExprString(expression)) {
				continue
			}
			cause := code.leadingText(file.Name.Name, expression)
			if cause == "" {
				t.Errorf("%v: want a constant as the name of the check", code.positions.Position(expression.Pos()))
			}
			name, _, _ := strings.Cut(strings.ReplaceAll(cause, " ", "-"), "/") // as in telemetry.Reporter.Set
			inCode = append(inCode, name)
		}
	}
	slices.Sort(inCode)
	listed := slices.Sorted(slices.Values(Catalogue().Names()))
	if diff := cmp.Diff(slices.Compact(inCode), listed); diff != "" {
		t.Errorf("checks in the code (-) and in the catalogue (+):\n%s", diff)
	}
}

var (
	// reporterCall matches the methods of telemetry.Reporter that take the name of a check.
	reporterCall = regexp.MustCompile(`\b[rR]eport\.(Set|Warn|WarnIf)$`)
	// checkParameter matches the signature of another function that takes the name of a check.
	checkParameter = regexp.MustCompile(`^func\(check\b`)
	// passedOn matches an expression that copies a name from a parameter or from another finding.
	passedOn = regexp.MustCompile(`^check$|\.Check\b`)
)

// source is the code of the product. The keys of its maps have the form "package.name".
type source struct {
	positions  *token.FileSet
	files      []*ast.File
	values     map[string]ast.Expr // of constants, and of functions that only return a value
	takesCheck map[string]bool     // the functions whose first parameter is "check string"
}

func readSource(t *testing.T, dirs ...string) *source {
	t.Helper()
	s := &source{positions: token.NewFileSet(), values: make(map[string]ast.Expr), takesCheck: make(map[string]bool)}
	for _, dir := range dirs {
		err := filepath.WalkDir(root+dir, func(name string, _ fs.DirEntry, err error) error {
			if err != nil || filepath.Ext(name) != ".go" || strings.HasSuffix(name, "_test.go") {
				return err
			}
			file, err := parser.ParseFile(s.positions, name, nil, parser.SkipObjectResolution)
			if err == nil {
				s.add(file)
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	return s
}

func (s *source) add(file *ast.File) {
	s.files = append(s.files, file)
	prefix := file.Name.Name + "."
	addFunction := func(name ast.Expr, signature *ast.FuncType) {
		if checkParameter.MatchString(types.ExprString(signature)) {
			s.takesCheck[prefix+types.ExprString(name)] = true
		}
	}
	for node := range ast.Preorder(file) {
		switch node := node.(type) {
		case *ast.ValueSpec:
			for i, value := range node.Values {
				s.values[prefix+node.Names[i].Name] = value
			}
		case *ast.AssignStmt:
			if closure, ok := node.Rhs[0].(*ast.FuncLit); ok {
				addFunction(node.Lhs[0], closure.Type)
			}
		case *ast.FuncDecl:
			addFunction(node.Name, node.Type)
			if node.Recv != nil || node.Body == nil || len(node.Body.List) != 1 {
				continue
			}
			if only, ok := node.Body.List[0].(*ast.ReturnStmt); ok && len(only.Results) == 1 {
				s.values[prefix+node.Name.Name] = only.Results[0]
			}
		}
	}
}

// checkIn returns the expression with which a node names a check, or nil.
func (s *source) checkIn(pkg string, node ast.Node) ast.Expr {
	switch node := node.(type) {
	case *ast.KeyValueExpr:
		if types.ExprString(node.Key) == "Check" {
			return node.Value
		}
	case *ast.AssignStmt:
		for i, value := range node.Rhs {
			if strings.HasSuffix(types.ExprString(node.Lhs[i]), ".Check") {
				return value
			}
		}
	case *ast.CallExpr:
		function := types.ExprString(node.Fun)
		isOfReporterItself := pkg == "telemetry" && strings.HasPrefix(function, "r.Warn") && types.ExprString(node.Args[0]) != "cause"
		if reporterCall.MatchString(function) || isOfReporterItself || s.takesCheck[pkg+"."+function] {
			return node.Args[0]
		}
	}
	return nil
}

// leadingText returns the constant text with which an expression begins, or "".
func (s *source) leadingText(pkg string, expression ast.Expr) string {
	switch e := expression.(type) {
	case *ast.BasicLit:
		return strings.Trim(e.Value, `"`)
	case *ast.BinaryExpr:
		return s.leadingText(pkg, e.X)
	case *ast.CallExpr:
		return s.leadingText(pkg, e.Fun)
	case *ast.SelectorExpr:
		return s.leadingText(types.ExprString(e.X), e.Sel)
	case *ast.Ident:
		return s.leadingText(pkg, s.values[pkg+"."+e.Name])
	}
	return ""
}

package overlay_test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

const modulePrefix = "github.com/planetmesh/planetmesh/"

// stablePackages are the packages whose exported names are all promised, relative to the root of the module.
var stablePackages = []string{"meshd/control", "overlay", "overlay/meshnet", "overlay/meshtest", "planet"}

// name is a name that a package of this module declares.
type name struct{ pkg, name string }

func (n name) String() string { return n.pkg + "." + n.name }

// declaration is what a user can reach through one exported name.
type declaration struct {
	alias     name     // the other name, if this one is an alias
	members   []string // the exported fields and methods
	constants []string // the exported constants of this type
	types     []name   // the types in the signatures and fields
}

// declarations reads the source, so that the files of every platform count.
type declarations struct {
	t        *testing.T
	packages map[string]map[string]*declaration
}

func newDeclarations(t *testing.T) declarations {
	return declarations{t, make(map[string]map[string]*declaration)}
}

// resolve follows aliases to the declaration of a name.
func (d declarations) resolve(n name) (name, *declaration) {
	found := d.of(n.pkg)[n.name]
	if found == nil {
		d.t.Fatalf("%v is not declared", n)
	}
	if found.alias != (name{}) {
		return d.resolve(found.alias)
	}
	return n, found
}

// of returns the exported names of a package.
func (d declarations) of(pkg string) map[string]*declaration {
	if d.packages[pkg] != nil {
		return d.packages[pkg]
	}
	d.packages[pkg] = make(map[string]*declaration)
	paths, _ := filepath.Glob(filepath.Join("..", pkg, "*.go")) // the pattern is valid
	for _, p := range paths {
		if strings.HasSuffix(p, "_test.go") {
			continue
		}
		file, err := parser.ParseFile(token.NewFileSet(), p, nil, parser.SkipObjectResolution)
		if err != nil {
			d.t.Fatal(err)
		}
		sourceFile{file, pkg, d.packages[pkg]}.read()
	}
	maps.DeleteFunc(d.packages[pkg], func(name string, _ *declaration) bool { return !token.IsExported(name) })
	return d.packages[pkg]
}

// sourceFile adds the declarations of one file to those of its package.
type sourceFile struct {
	*ast.File
	pkg      string
	declared map[string]*declaration
}

func (f sourceFile) declare(name string) *declaration {
	if f.declared[name] == nil {
		f.declared[name] = new(declaration)
	}
	return f.declared[name]
}

func (f sourceFile) read() {
	ast.Inspect(f.File, func(node ast.Node) bool {
		switch node := node.(type) {
		case *ast.File, *ast.GenDecl:
			return true
		case *ast.FuncDecl:
			if node.Recv == nil {
				f.declare(node.Name.Name).types = f.typesIn(node.Type)
			} else {
				f.addMember(f.declare(baseName(node.Recv.List[0].Type)), node.Name.Name, node.Type)
			}
		case *ast.ValueSpec:
			f.readValues(node)
		case *ast.TypeSpec:
			f.readType(node)
		}
		return false
	})
}

func (f sourceFile) readValues(spec *ast.ValueSpec) {
	for _, id := range spec.Names {
		value := f.declare(id.Name)
		if spec.Type == nil || !id.IsExported() {
			continue
		}
		value.types = f.typesIn(spec.Type)
		if local, ok := spec.Type.(*ast.Ident); ok {
			owner := f.declare(local.Name)
			owner.constants = append(owner.constants, id.Name)
		}
	}
}

func (f sourceFile) readType(spec *ast.TypeSpec) {
	d := f.declare(spec.Name.Name)
	var fields []*ast.Field
	switch t := spec.Type.(type) {
	case *ast.StructType:
		fields = t.Fields.List
	case *ast.InterfaceType:
		fields = t.Methods.List
	case *ast.SelectorExpr: // without "=", as for Mesh, the type has none of the other type's methods
		if other := f.typesIn(t); spec.Assign.IsValid() && len(other) == 1 {
			d.alias = other[0]
		}
	default:
		d.types = append(d.types, f.typesIn(t)...)
	}
	for _, field := range fields {
		if field.Names == nil {
			f.addMember(d, baseName(field.Type), field.Type)
		}
		for _, id := range field.Names {
			f.addMember(d, id.Name, field.Type)
		}
	}
}

func (f sourceFile) addMember(owner *declaration, member string, of ast.Expr) {
	if token.IsExported(member) {
		owner.members = append(owner.members, member)
		owner.types = append(owner.types, f.typesIn(of)...)
	}
}

// typesIn returns the exported types of this module that a type expression names.
func (f sourceFile) typesIn(e ast.Expr) (found []name) {
	ast.Inspect(e, func(node ast.Node) bool {
		switch node := node.(type) {
		case *ast.Field:
			found = append(found, f.typesIn(node.Type)...)
			return false
		case *ast.SelectorExpr:
			for _, spec := range f.Imports {
				pkg, local := strings.CutPrefix(strings.Trim(spec.Path.Value, `"`), modulePrefix)
				if local && path.Base(pkg) == baseName(node.X) {
					found = append(found, name{pkg, node.Sel.Name})
				}
			}
			return false
		case *ast.Ident:
			if node.IsExported() {
				found = append(found, name{f.pkg, node.Name})
			}
		}
		return true
	})
	return found
}

func baseName(e ast.Expr) string {
	switch e := e.(type) {
	case *ast.StarExpr:
		return baseName(e.X)
	case *ast.IndexExpr:
		return baseName(e.X)
	case *ast.SelectorExpr:
		return e.Sel.Name
	case *ast.Ident:
		return e.Name
	}
	return ""
}

// A new field or method of an aliased type is promised too, although package overlay itself does not change.
func TestAPIHasTheNamesOfTheCheckedList(t *testing.T) {
	const file = "testdata/api.txt"
	d := newDeclarations(t)
	var got []string
	for _, pkg := range stablePackages {
		for exported := range d.of(pkg) {
			got = append(got, pkg+" "+exported+"\n")
			_, declared := d.resolve(name{pkg, exported})
			for _, member := range declared.members {
				got = append(got, pkg+" "+exported+"."+member+"\n")
			}
		}
	}
	slices.Sort(got)
	got = slices.Compact(got) // each platform may declare a method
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
		t.Errorf("the stable names differ from %s; if users need the change, run this test with UPDATE=1:\n%s", file, diff)
	}
}

// A program must need no unstable package to name a type or a constant, and go doc must find the fields of each alias.
func TestAPINamesEveryTypeThatItReaches(t *testing.T) {
	d := newDeclarations(t)
	stable := make(map[name]*declaration)
	for _, pkg := range stablePackages {
		for exported := range d.of(pkg) {
			at, declared := d.resolve(name{pkg, exported})
			stable[at] = declared
		}
	}
	for at, declared := range stable {
		if slices.Contains(strings.Split(at.pkg, "/"), "internal") {
			t.Errorf("%v is part of the stable API, but is declared in an internal package", at)
		}
		for _, used := range declared.types {
			if usedAt, _ := d.resolve(used); stable[usedAt] == nil {
				t.Errorf("%v uses %v, which needs an alias in package overlay", at, used)
			}
		}
		for _, constant := range declared.constants {
			if !slices.Contains(stablePackages, at.pkg) && d.of("overlay")[constant] == nil {
				t.Errorf("package overlay lacks the constant %s of %v", constant, at)
			}
		}
	}
}

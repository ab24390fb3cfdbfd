package deptest

import (
	"go/ast"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// A room is a part of package overlay: some files with one job. It may use what its own files declare and what the
// rooms in knows do. The others tell it of facts through callbacks, which only the wiring connects.
type room struct {
	name  string
	files string // without .go
	knows string
}

// rooms stand above those that they know: docs/architecture.md draws them.
var rooms = []room{
	{"ground", "audit board clock config doc errors event flow impairment mtu prefixes relaying route secret self state store together watch", ""},
	{"issuer", "enrol extract holdings init issuer ledger organisation ticket widen", "ground"},
	{"registry", "registry revoke rules", "ground"},
	{"roster", "peers roster", "ground registry"},
	{"host", "attach datapath firewall host interfaces lan lanwatch leaks own source", "ground"},
	{"whereabouts", "endpoints moves names nat64 portmap ways whereabouts", "ground registry roster host"},
	{"publisher", "carrier drain duplicate handover publish witness", "ground registry roster host"},
	{"control", "blame control detour local pace police site standby", "ground registry roster host whereabouts publisher"},
	{"exchange", "entropy exchange news", "ground registry roster"},
	{"introducer", "introduce knock overtls", "ground registry roster whereabouts"},
	{"view", "dial relayed status trouble", "ground registry roster host publisher control introducer"},
	{"api", "api courier echo matrix ping quantum renew", "ground issuer registry"},
	{"trust", "appoint authority fellows members paper policies recover rotate", "ground issuer registry api"},
	{"testbed", "impair measure testbed", "ground registry control api"},
	{"mesh", "connect found inside join mesh open save", "ground issuer registry roster host whereabouts publisher control exchange introducer view api trust testbed"},
}

// mostMethods is how many a type may have: what one can keep in mind.
const mostMethods = 30

// checkOverlay type-checks package overlay as it is built here.
func checkOverlay(t *testing.T) (*token.FileSet, []*ast.File, *types.Info) {
	t.Helper()
	lines, err := goList(t, "-export", "-deps", "-f", "{{.ImportPath}}={{.Export}}", "./overlay")
	if err != nil {
		t.Fatal(err)
	}
	exports := make(map[string]string)
	for _, line := range lines {
		imp, file, _ := strings.Cut(line, "=")
		exports[imp] = file
	}
	names, err := goList(t, "-f", `{{join .GoFiles "\n"}}`, "./overlay")
	if err != nil {
		t.Fatal(err)
	}
	fset := token.NewFileSet()
	var files []*ast.File
	for _, name := range names {
		f, err := parser.ParseFile(fset, filepath.Join(root, "overlay", name), nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		files = append(files, f)
	}
	info := &types.Info{Defs: make(map[*ast.Ident]types.Object), Uses: make(map[*ast.Ident]types.Object)}
	conf := types.Config{Importer: importer.ForCompiler(fset, "gc", func(imp string) (io.ReadCloser, error) { return os.Open(exports[imp]) })}
	if _, err := conf.Check(module+"/overlay", fset, files, info); err != nil {
		t.Fatal(err)
	}
	return fset, files, info
}

func TestRoomsOfOverlayKnowOnlyThoseBelow(t *testing.T) {
	fset, files, info := checkOverlay(t)
	in := make(map[string]string) // room by file
	for i, r := range rooms {
		for f := range strings.FieldsSeq(r.files) {
			if in[f] != "" {
				t.Errorf("%s.go is in two rooms: %s and %s", f, in[f], r.name)
			}
			in[f] = r.name
		}
		for k := range strings.FieldsSeq(r.knows) {
			if !slices.ContainsFunc(rooms[:i], func(b room) bool { return b.name == k }) {
				t.Errorf("%s knows %s, which does not stand below it", r.name, k)
			}
		}
	}
	fileOf := func(p token.Pos) string { return strings.TrimSuffix(filepath.Base(fset.Position(p).Filename), ".go") }
	for _, f := range files {
		name := fileOf(f.Pos())
		// One file for each operating system is enough to be named.
		if base, _, _ := strings.Cut(name, "_"); in[name] == "" && in[base] != "" {
			in[name] = in[base]
		}
		if in[name] == "" {
			t.Errorf("%s.go is in no room", name)
		}
	}
	used := make(map[string]string) // "room knows room" to where it does
	for id, object := range info.Uses {
		if object.Pkg() == nil || object.Pkg().Path() != module+"/overlay" || !object.Pos().IsValid() {
			continue
		}
		from, to := in[fileOf(id.Pos())], in[fileOf(object.Pos())]
		if at := fset.Position(id.Pos()); from != to && (used[from+" "+to] == "" || at.String() < used[from+" "+to]) {
			used[from+" "+to] = at.String() + " uses " + object.Name()
		}
	}
	for _, r := range rooms {
		for k := range strings.FieldsSeq(r.knows) {
			if used[r.name+" "+k] == "" {
				t.Errorf("%s need not know %s any more", r.name, k)
			}
			delete(used, r.name+" "+k)
		}
	}
	for _, pair := range slices.Sorted(maps.Keys(used)) {
		from, to, _ := strings.Cut(pair, " ")
		t.Errorf("%s must not know %s: %s", from, to, strings.TrimPrefix(used[pair], root+"/"))
	}
}

func TestNoTypeOfOverlayDoesEverything(t *testing.T) {
	_, files, _ := checkOverlay(t)
	methods := make(map[string]int)
	for _, f := range files {
		for _, d := range f.Decls {
			if fn, ok := d.(*ast.FuncDecl); ok && fn.Recv != nil {
				methods[strings.TrimPrefix(types.ExprString(fn.Recv.List[0].Type), "*")]++
			}
		}
	}
	for name, n := range methods {
		if n > mostMethods {
			t.Errorf("%s has %d methods, want at most %d", name, n, mostMethods)
		}
	}
}

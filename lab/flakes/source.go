package main

import (
	"go/ast"
	"go/build"
	"go/parser"
	"go/token"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

const importPrefix = "github.com/planetmesh/planetmesh/"

// realWorld matches the names in other modules that open a socket, start a process or wait in real time.
var realWorld = regexp.MustCompile(`^(` + strings.Join([]string{
	`net\.(Listen|Dial|File)(|er|Config|Packet|Timeout|TCP|UDP|Unix|Unixgram|IP|MulticastUDP|Conn|Listener|PacketConn)`,
	`net/http\.(Get|Post|DefaultClient|ListenAndServe)`,
	`net/http/httptest\.New\w*Server`,
	`(syscall|golang.org/x/sys/unix)\.(Socket|Socketpair|Exec|Kill)`,
	`os\.(Pipe|StartProcess)`,
	`os/exec\.Command\w*`,
	`github.com/rogpeppe/go-internal/testscript\.Run\w*`,
	`time\.(Sleep|After|AfterFunc|NewTimer|NewTicker|Tick|Since|Until)`,
	`context\.With(Timeout|Deadline)\w*`,
}, "|") + `)$`)

// bubble is the function whose argument runs in virtual time.
var bubble = name{"testing/synctest", "Test"}

// A name is a top-level name of a package. The methods of a type count as a part of the type.
type name struct{ pkg, ident string }

// A declaration is a part of the syntax of a name.
type declaration struct {
	node    ast.Node
	imports map[string]string // the import paths of the file, by their local names
}

// A source finds the tests that use the real world. It follows names through the whole repository, but not into the
// arguments of a function that starts a synctest bubble. It knows no types, so in doubt a test counts as real.
type source struct {
	root    string
	context build.Context
	loaded  map[string]bool
	decls   map[name][]declaration
	err     error // the first error of load
}

func newSource(root, tag string) *source {
	s := &source{root: root, context: build.Default}
	s.context.BuildTags = strings.Fields(tag)
	return s
}

// realTests returns the tests of a directory that use the real world. With a build tag, only the tests that the tag adds count.
func (s *source) realTests(dir string) ([]string, error) {
	p, err := s.context.ImportDir(filepath.Join(s.root, dir), 0)
	if err != nil {
		return nil, err
	}
	s.loaded = make(map[string]bool) // the test files of the last directory must not count
	s.decls = make(map[name][]declaration)
	pkg := importPrefix + filepath.ToSlash(dir)
	var tests []string
	for pkg, files := range map[string][]string{pkg: p.TestGoFiles, pkg + "_test": p.XTestGoFiles} {
		var candidates []string
		for _, file := range files {
			functions := s.parse(pkg, filepath.Join(p.Dir, file))
			untagged, _ := build.Default.MatchFile(p.Dir, file) // parse has reported an unreadable file
			if len(s.context.BuildTags) == 0 || !untagged {
				candidates = append(candidates, functions...)
			}
		}
		for _, function := range candidates {
			test := name{pkg, function}
			if isTest(function) && s.isReal(test, search{make(map[name]bool), s.startsBubble(test, make(map[name]bool))}) {
				tests = append(tests, function)
			}
		}
	}
	slices.Sort(tests)
	return tests, s.err
}

func isTest(function string) bool {
	hasPrefix := func(prefix string) bool { return strings.HasPrefix(function, prefix) }
	return function != "TestMain" && slices.ContainsFunc([]string{"Test", "Example", "Fuzz"}, hasPrefix)
}

// declarations returns the syntax of a name of this repository, and reads the name's package first if necessary.
func (s *source) declarations(n name) []declaration {
	dir, ours := strings.CutPrefix(n.pkg, importPrefix)
	if ours && !s.loaded[n.pkg] && !strings.HasSuffix(n.pkg, "_test") {
		s.loaded[n.pkg] = true
		p, err := s.context.ImportDir(filepath.Join(s.root, dir), 0)
		s.fail(err)
		for _, file := range p.GoFiles {
			s.parse(n.pkg, filepath.Join(p.Dir, file))
		}
	}
	return s.decls[n]
}

func (s *source) fail(err error) {
	if s.err == nil {
		s.err = err
	}
}

// parse records the declarations of a file, and returns the names of its functions.
func (s *source) parse(pkg, filename string) (functions []string) {
	file, err := parser.ParseFile(token.NewFileSet(), filename, nil, parser.SkipObjectResolution)
	if err != nil {
		s.fail(err)
		return nil
	}
	imports := make(map[string]string)
	for _, spec := range file.Imports {
		imported, _ := strconv.Unquote(spec.Path.Value) // the parser has accepted the literal
		local := path.Base(imported)
		if spec.Name != nil {
			local = spec.Name.Name
		}
		imports[local] = imported
	}
	add := func(ident string, node ast.Node) {
		n := name{pkg, ident}
		s.decls[n] = append(s.decls[n], declaration{node, imports})
	}
	ast.Inspect(file, func(node ast.Node) bool {
		switch node := node.(type) {
		case *ast.FuncDecl:
			if node.Recv != nil {
				add(typeName(node.Recv.List[0].Type), node)
				return false
			}
			add(node.Name.Name, node)
			functions = append(functions, node.Name.Name)
		case *ast.TypeSpec:
			add(node.Name.Name, node)
		case *ast.ValueSpec:
			for _, ident := range node.Names {
				if ident.Name != "_" {
					add(ident.Name, node)
				}
			}
		default:
			return true
		}
		return false
	})
	return functions
}

// typeName returns T for the receivers T, *T and *T[K].
func typeName(receiver ast.Expr) string {
	for node := range ast.Preorder(receiver) {
		if ident, ok := node.(*ast.Ident); ok {
			return ident.Name
		}
	}
	return ""
}

// resolve returns the top-level name that an expression in a package may mean.
func (d declaration) resolve(pkg string, node ast.Node) (name, bool) {
	switch node := node.(type) {
	case *ast.Ident:
		return name{pkg, node.Name}, true
	case *ast.SelectorExpr:
		if qualifier, ok := node.X.(*ast.Ident); ok && d.imports[qualifier.Name] != "" {
			return name{d.imports[qualifier.Name], node.Sel.Name}, true
		}
	}
	return name{}, false
}

// A search is the state of isReal for one test.
type search struct {
	seen map[name]bool
	// onlyFunctions is set for a test with a bubble. Outside the bubble, such a test names types only in its table of cases.
	onlyFunctions bool
}

func (d declaration) isFunction() bool {
	function, ok := d.node.(*ast.FuncDecl)
	return ok && function.Recv == nil
}

// isReal reports whether a name leads to the real world outside a bubble.
func (s *source) isReal(n name, search search) bool {
	if search.seen[n] {
		return false
	}
	search.seen[n] = true
	if !strings.HasPrefix(n.pkg, importPrefix) {
		return realWorld.MatchString(n.pkg + "." + n.ident)
	}
	found := false
	for _, d := range s.declarations(n) {
		if search.onlyFunctions && !d.isFunction() {
			continue
		}
		var visit func(ast.Node) bool
		visit = func(node ast.Node) bool {
			if found {
				return false
			}
			if used, ok := d.resolve(n.pkg, node); ok {
				found = s.isReal(used, search)
				return false
			}
			switch node := node.(type) {
			case *ast.SelectorExpr: // a field or a method, and no top-level name
				ast.Inspect(node.X, visit)
				return false
			case *ast.CallExpr:
				if called, ok := d.resolve(n.pkg, node.Fun); ok && s.startsBubble(called, make(map[name]bool)) {
					found = s.isReal(called, search)
					return false
				}
			}
			return true
		}
		ast.Inspect(d.node, visit)
	}
	return found
}

// startsBubble reports whether a function calls synctest.Test, directly or through other functions.
func (s *source) startsBubble(n name, seen map[name]bool) bool {
	if n == bubble {
		return true
	}
	if seen[n] {
		return false
	}
	seen[n] = true
	for _, d := range s.declarations(n) {
		if !d.isFunction() {
			continue
		}
		for node := range ast.Preorder(d.node) {
			if call, ok := node.(*ast.CallExpr); ok {
				if called, ok := d.resolve(n.pkg, call.Fun); ok && s.startsBubble(called, seen) {
					return true
				}
			}
		}
	}
	return false
}

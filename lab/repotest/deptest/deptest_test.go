package deptest

import (
	"errors"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
)

const (
	module = "github.com/planetmesh/planetmesh"
	root   = "../../.." // of the module, seen from this package
)

// refuses reports whether the rule forbids f to import imp.
func (r rule) refuses(f source, imp string) bool {
	imp, local := relative(imp)
	switch {
	case !r.tests && strings.HasSuffix(f.name, "_test.go"), local != r.local, local && imp == f.pkg:
		return false
	case len(r.scope) > 0 && !matchAny(r.scope, f.pkg), matchAny(r.except, f.pkg):
		return false
	case len(r.deny) > 0 && !matchAny(r.deny, imp):
		return false
	}
	return !matchAny(r.allow, imp)
}

// relative takes the module's path off an import path and reports whether it was there.
func relative(imp string) (string, bool) {
	rest, ok := strings.CutPrefix(imp, module+"/")
	if !ok {
		return imp, false
	}
	return rest, true
}

func matchAny(patterns []string, p string) bool {
	return !slices.Contains(patterns, "!"+p) && slices.ContainsFunc(patterns, func(pattern string) bool {
		if suffix, ok := strings.CutPrefix(pattern, "*"); ok {
			return strings.HasSuffix(p, suffix)
		}
		tree, isTree := strings.CutSuffix(pattern, "/...")
		return p == tree || isTree && strings.HasPrefix(p, tree+"/")
	})
}

// source is one parsed Go file of the module.
type source struct {
	name string // slash-separated, relative to the module's root
	pkg  string // directory of name
	ast  *ast.File
}

func (f source) imports() []string {
	var paths []string
	for _, spec := range f.ast.Imports {
		if p, err := strconv.Unquote(spec.Path.Value); err == nil {
			paths = append(paths, p)
		}
	}
	return paths
}

// sources parses every Go file of the module, whatever its build constraints.
func sources(t *testing.T, mode parser.Mode) []source {
	t.Helper()
	var files []source
	err := filepath.WalkDir(root, func(name string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && name != root && leftOut(name, d.Name()):
			return filepath.SkipDir
		case d.IsDir(), filepath.Ext(name) != ".go":
			return nil
		}
		// Read through package os, so that the go command notices a change and does not answer from its test cache.
		text, err := os.ReadFile(name)
		if err != nil {
			return err
		}
		f, err := parse(filepath.ToSlash(strings.TrimPrefix(name, filepath.FromSlash(root)+string(filepath.Separator))), text, mode)
		files = append(files, f)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	if !slices.ContainsFunc(files, func(f source) bool { return f.pkg == "lab/repotest/deptest" }) {
		t.Fatalf("%d files found below %s, and not this one", len(files), root)
	}
	return files
}

// leftOut reports whether the go command skips a directory too: it is hidden, test data, or another module.
func leftOut(name, base string) bool {
	_, err := os.Stat(filepath.Join(name, "go.mod"))
	return err == nil || base == "testdata" || strings.HasPrefix(base, ".") || strings.HasPrefix(base, "_")
}

func parse(name string, text []byte, mode parser.Mode) (source, error) {
	f, err := parser.ParseFile(token.NewFileSet(), name, text, mode)
	return source{name: name, pkg: path.Dir(name), ast: f}, err
}

func TestImportsFollowTheRules(t *testing.T) {
	for _, f := range sources(t, parser.ImportsOnly) {
		for _, imp := range f.imports() {
			for _, r := range rules {
				if r.refuses(f, imp) {
					t.Errorf("%s imports %s: %s", f.name, imp, r.name)
				}
			}
		}
	}
}

// A rule about a package that was renamed would check nothing.
func TestRulesNameExistingPackages(t *testing.T) {
	files := sources(t, parser.PackageClauseOnly)
	for _, r := range rules {
		for _, pattern := range r.scope {
			if !slices.ContainsFunc(files, func(f source) bool { return matchAny([]string{pattern}, f.pkg) }) {
				t.Errorf("rule %q: no package matches %s", r.name, pattern)
			}
		}
	}
}

func TestOverlayHasNoHeavyDependencies(t *testing.T) {
	out, err := goList(t, "-deps", "./overlay/...")
	if err != nil {
		t.Fatal(err)
	}
	if !slices.Contains(out, "net/netip") {
		t.Fatalf("go list -deps ./overlay/... gave %d packages without net/netip: %q", len(out), out)
	}
	// Package flag, which the rules refuse as a direct import, does come in through other libraries.
	for _, p := range out {
		if matchAny(heavy, p) {
			t.Errorf("./overlay/... depends on %s", p)
		}
		if rel, local := relative(p); local && matchAny([]string{"internal/cli/...", "lab/..."}, rel) {
			t.Errorf("./overlay/... depends on %s", rel)
		}
	}
}

// gonum/plot brings fonts of several megabytes, which only the reports of experiments need.
func TestOnlyThePluginDependsOnGonum(t *testing.T) {
	out, err := goList(t, "-deps", "./meshd", "./kubeinit", "./testbed/sidecar", "./testbed/planetapi")
	if err != nil {
		t.Fatal(err)
	}
	if i := slices.IndexFunc(out, func(p string) bool { return strings.HasPrefix(p, "gonum.org/") }); i >= 0 {
		t.Errorf("meshd, kubeinit or planet-agent depends on %s", out[i])
	}
}

func goList(t *testing.T, args ...string) ([]string, error) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "go", append([]string{"list"}, args...)...)
	cmd.Dir = root
	out, err := cmd.Output()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		return nil, fmt.Errorf("go list %s: %w: %s", strings.Join(args, " "), err, exit.Stderr)
	}
	return strings.Fields(string(out)), err
}

// clock lists the functions of package time whose result depends on more than their arguments.
var clock = []string{"After", "AfterFunc", "NewTicker", "NewTimer", "Now", "Since", "Sleep", "Tick", "Until"}

func TestPurePackagesReadNoClock(t *testing.T) {
	for _, f := range sources(t, parser.SkipObjectResolution) {
		if strings.HasSuffix(f.name, "_test.go") || !matchAny(pure, f.pkg) {
			continue
		}
		for _, name := range f.mentions("time", clock) {
			t.Errorf("%s uses time.%s: pure packages are given the time", f.name, name)
		}
	}
}

// The commands of all programs write their files through package outfile, which replaces only a file of the same kind.
func TestCommandsWriteFilesThroughOutfile(t *testing.T) {
	commands := []string{"meshd/internal/command", "kubeinit/internal/command", "kubeinit/internal/operations/cluster",
		"kubeinit/internal/components/backup", "kubeinit/internal/components/kubeconfig", "testbed/plugin"}
	for _, f := range sources(t, parser.SkipObjectResolution) {
		if strings.HasSuffix(f.name, "_test.go") || !matchAny(commands, f.pkg) {
			continue
		}
		names := f.mentions("os", []string{"Create", "OpenFile", "WriteFile"})
		if len(names) > 0 || slices.Contains(f.imports(), module+"/internal/system/atomicfile") {
			t.Errorf("%s writes a file with package atomicfile, or with %q of package os", f.name, names)
		}
	}
}

// mentions lists those functions of a package of the standard library that the file mentions.
func (f source) mentions(pkg string, functions []string) []string {
	local := ""
	for _, spec := range f.ast.Imports {
		if spec.Path.Value == strconv.Quote(pkg) {
			local = pkg
			if spec.Name != nil {
				local = spec.Name.Name
			}
		}
	}
	var names []string
	ast.Inspect(f.ast, func(n ast.Node) bool {
		if sel, ok := n.(*ast.SelectorExpr); ok && slices.Contains(functions, sel.Sel.Name) {
			if x, ok := sel.X.(*ast.Ident); ok && local != "" && x.Name == local {
				names = append(names, sel.Sel.Name)
			}
		}
		return true
	})
	return names
}

// The rules are tested too: a pattern that matches nothing would let everything pass.
func TestEachRuleRefusesAnImport(t *testing.T) {
	cases := []struct {
		file, imp string
		refused   bool
	}{
		{"overlay/core/mesh.go", module + "/overlay/internal/model/engine", false},
		{"overlay/core/mesh.go", module + "/internal/version", false},
		{"overlay/core/ticket.go", module + "/internal/text/plaintext", false},
		{"overlay/core/mesh.go", module + "/overlay/openvpn", true},
		{"overlay/core/mesh.go", "flag", true},
		{"overlay/core/mesh.go", "github.com/gaissmai/bart", true},
		{"overlay/core/mesh.go", "go.yaml.in/yaml/v3", true},
		{"overlay/mesh_test.go", module + "/overlay", false},
		{"overlay/mesh_test.go", module + "/overlay/overlaytest", false},
		{"overlay/internal/relay/relay.go", module + "/overlay", true},
		{"overlay/internal/relay/relay.go", "golang.org/x/crypto/ssh", true},
		{"overlay/internal/relay/relay.go", "golang.org/x/crypto/blake2s", false},
		{"overlay/internal/model/engine/engine.go", "net", true},
		{"overlay/internal/model/engine/engine.go", "net/netip", false},
		{"overlay/internal/model/engine/engine.go", "time", false},
		{"overlay/internal/model/engine/engine.go", "os/exec", true},
		{"overlay/internal/model/engine/engine_test.go", "os", false},
		{"overlay/internal/model/trust/chain.go", "os", true},
		{"overlay/internal/model/trust/chain.go", "crypto/rand", false},
		{"overlay/core/ledger.go", "os", false},
		{"overlay/internal/peering/gossip/gossip.go", "github.com/hashicorp/memberlist", false},
		{"overlay/internal/peering/path/path.go", "github.com/hashicorp/memberlist", true},
		{"overlay/core/mesh.go", "github.com/hashicorp/go-metrics", true},
		{"overlay/internal/host/hostnet/route.go", "github.com/vishvananda/netlink", false},
		{"overlay/internal/datapath/wgdev/device.go", "github.com/vishvananda/netlink", true},
		{"overlay/mesh_netns_test.go", "github.com/vishvananda/netlink", true},
		{"overlay/openvpn/tls.go", module + "/overlay/internal/datapath/link", true},
		{"overlay/openvpn/udp.go", module + "/overlay/internal/datapath/udp", false},
		{"overlay/internal/datapath/udp/conn.go", module + "/overlay/internal/model/trust", true},
		{"overlay/openvpn/tls.go", module + "/internal/version", true},
		{"overlay/openvpn/tls_test.go", module + "/lab/netlab", false},
		{"overlay/wireguard/endpoint.go", module + "/overlay/internal/datapath/wgdev", false},
		{"overlay/meshnet/start.go", module + "/overlay", false},
		{"overlay/meshnet/start.go", module + "/overlay/core", true},
		{"overlay/mesh.go", module + "/overlay/core", false},
		{"overlay/meshtypes/route.go", module + "/overlay/internal/model/record", true},
		{"overlay/internal/model/record/record.go", module + "/overlay/meshtypes", false},
		{"overlay/mesh.go", module + "/overlay/internal/model/engine", true},
		{"overlay/meshnet/start.go", module + "/overlay/internal/support/state", true},
		{"overlay/overlaytest/world.go", module + "/overlay", false},
		{"overlay/overlaytest/nat.go", module + "/internal/emulation/natbox", false},
		{"overlay/core/endpoints.go", module + "/internal/emulation/natbox/natboxtest", true},
		{"internal/emulation/natbox/natbox.go", "net", true},
		{"examples/embed/main.go", module + "/overlay", false},
		{"examples/embed/main.go", module + "/lab/netlab", true},
		{"examples/embed/main_test.go", module + "/internal/testsupport/golden", true},
		{"overlay/wireguard/endpoint.go", module + "/overlay", true},
		{"overlay/overlaytest/world.go", module + "/lab/netlab", true},
		{"overlay/internal/new/new.go", module + "/overlay/internal/model/record", false},
		{"overlay/internal/new/new.go", module + "/overlay/internal/datapath/memtun", true},
		{"overlay/internal/new/new.go", "testing", true},
		{"overlay/internal/new/newtest/fake.go", "testing", false},
		{"kubeinit/internal/new/new.go", module + "/kubeinit/internal/executor/host/hosttest", true},
		{"kubeinit/internal/new/new_test.go", module + "/kubeinit/internal/executor/host/hosttest", false},
		{"meshd/internal/new/new.go", module + "/lab/meshlab", true},
		{"meshd/main.go", module + "/overlay/overlaytest", true},
		{"meshd/main.go", module + "/internal/cli", false},
		{"meshd/internal/attach/attach.go", module + "/overlay/openvpn", false},
		{"kubeinit/main.go", module + "/overlay", false},
		{"kubeinit/main.go", module + "/overlay/openvpn", true},
		{"kubeinit/internal/model/plan/plan.go", "os", true},
		{"internal/cli/cli.go", module + "/meshd/control", true},
		{"internal/cli/cli.go", module + "/testbed/planetapi", true},
		{"internal/cli/cli_test.go", module + "/kubeinit", true},
		{"internal/cli/cli_test.go", module + "/lab/netlab", true},
		{"internal/text/textfmt/textfmt.go", module + "/overlay", true},
		{"internal/emulation/shaper/shaper.go", module + "/planet", false},
		{"lab/netlab/world.go", module + "/overlay", true},
		{"lab/meshlab/meshlab.go", module + "/overlay", false},
		{"lab/netlab/world.go", "github.com/vishvananda/netlink", false},
		{"lab/bench/main.go", module + "/overlay", false},
		{"lab/robustness/model/acl.go", module + "/lab/meshlab", true},
	}
	used := make(map[string]bool)
	for _, c := range cases {
		f := source{name: c.file, pkg: path.Dir(c.file)}
		refused := false
		for _, r := range rules {
			if r.refuses(f, c.imp) {
				refused, used[r.name] = true, true
			}
		}
		if refused != c.refused {
			t.Errorf("%s imports %s: refused = %v, want %v", c.file, c.imp, refused, c.refused)
		}
	}
	for _, r := range rules {
		if !used[r.name] {
			t.Errorf("no case shows the rule %q", r.name)
		}
	}
}

func TestClockReadsSeesRenamedImport(t *testing.T) {
	tests := []struct {
		name, text string
		want       []string
	}{
		{"plain", "package p\nimport \"time\"\nvar d = time.Now().Add(time.Second)", []string{"Now"}},
		{"renamed, as a value", "package p\nimport stdtime \"time\"\nvar now = stdtime.Now", []string{"Now"}},
		{"duration only", "package p\nimport \"time\"\nvar d = time.Second", nil},
		{"a namesake", "package p\nimport \"x/time\"\nvar d = time.Now()", nil},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			f, err := parse("p/p.go", []byte(tt.text), parser.SkipObjectResolution)
			if err != nil {
				t.Fatal(err)
			}
			if got := f.mentions("time", clock); !slices.Equal(got, tt.want) {
				t.Errorf("clockReads(%q) = %q, want %q", tt.text, got, tt.want)
			}
		})
	}
}

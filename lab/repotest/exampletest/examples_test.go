//go:build linux

package exampletest

import (
	"io/fs"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/internal/system/meshunit"
	"github.com/planetmesh/planetmesh/internal/text/yamldoc"
	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/planet"
)

const root = "../../.."

var examples = os.DirFS(root + "/examples")

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func read(t *testing.T, name string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(root, name))
	must(t, err)
	return string(text)
}

// checks says how each file in examples/ is checked. The first pattern that matches counts.
var checks = []struct {
	pattern string
	check   func(t *testing.T, pattern, name, text string)
}{
	{"*/*.go", func(*testing.T, string, string, string) {}},    // TestGoExamplesWorkOutsideTheModule
	{"raft/go.*", func(*testing.T, string, string, string) {}}, // make example-raft and make tidy-check
	{"README.md", linksEveryExample},
	{"*/meshd*.yaml", parsedIn("meshd/internal/conf")},
	{"*/cluster.yaml", parsedIn("kubeinit/internal/model/inventory")},
	{"*/meshd.service", equalTo(meshunit.Text(meshunit.Program))}, // meshd's integration tests run systemd-analyze on it
	{"*/keepalived.conf", equalTo(meshlab.Keepalived)},            // meshlab's integration tests run keepalived with it
	{"openwrt/meshd.init", startsMeshdUnderProcd},
	{"openwrt/meshd-killswitch.init", protectsBeforeTheNetwork},
	{"experiments/*.yaml", parsedIn("testbed/plugin")},
	{"studies/*.yaml", parsedIn("testbed/plugin")},
	{"deployment/*.yaml", setsTheVariablesOfItsProgram},
	{"kubernetes-secret/*.yaml", setsTheVariablesOfItsProgram},
	{"monitoring/*", parsedIn("meshd/internal/metrics")},
	{"studies/root.sh", func(t *testing.T, _, _, text string) { must(t, exec.Command("sh", "-n", "-c", text).Run()) }}, // make e2e-studies runs it
	{"ansible/*", func(*testing.T, string, string, string) {}},                                                         // make e2e-ansible
	{"*/*.json", func(t *testing.T, _, name, text string) {
		_, err := planet.Parse(name, []byte(text))
		must(t, err)
	}},
}

func TestEveryFileIsChecked(t *testing.T) {
	must(t, fs.WalkDir(examples, ".", func(name string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		for _, c := range checks {
			if ok, _ := path.Match(c.pattern, name); ok {
				t.Run(name, func(t *testing.T) { c.check(t, c.pattern, name, read(t, "examples/"+name)) })
				return nil
			}
		}
		t.Errorf("nothing checks examples/%s; add its pattern to checks", name)
		return nil
	}))
}

func TestExamplesPointEditorsToTheirSchemas(t *testing.T) {
	for pattern, schema := range map[string]string{
		"*/meshd*.yaml":       "meshd",
		"*/organisation.yaml": "organisation",
		"*/cluster.yaml":      "inventory",
		"experiments/*.yaml":  "experiment",
		"studies/*.yaml":      "experiment",
	} {
		names, err := fs.Glob(examples, pattern)
		must(t, err)
		for _, name := range names {
			if want := yamldoc.Modeline(schema); !strings.HasPrefix(read(t, "examples/"+name), want) {
				t.Errorf("examples/%s must begin with %s", name, want)
			}
		}
	}
}

func linksEveryExample(t *testing.T, _, _, text string) {
	entries, err := fs.ReadDir(examples, ".")
	must(t, err)
	for _, e := range entries {
		if e.IsDir() && !strings.Contains(text, "]("+e.Name()+")") {
			t.Errorf("no link to %s", e.Name())
		}
	}
}

// startsMeshdUnderProcd runs the script with functions that print their arguments in place of procd's.
func startsMeshdUnderProcd(t *testing.T, _, _, text string) {
	const procd = `for f in open_instance set_param close_instance send_signal; do eval "procd_$f() { echo $f \"\$@\"; }"; done`
	out, err := exec.CommandContext(t.Context(), "sh", "-euc", procd+"\n"+text+"start_service; reload_service").CombinedOutput()
	for _, want := range []string{"open_instance\nset_param command /usr/bin/meshd run\n", "close_instance\nsend_signal meshd * HUP\n"} {
		if err != nil || !strings.Contains(string(out), want) {
			t.Errorf("the script printed %q, %v; want %q", out, err, want)
		}
	}
}

// parsedIn is for parsers that are internal to a program. Their own package has the test, with the same pattern.
func parsedIn(pkg string) func(*testing.T, string, string, string) {
	return func(t *testing.T, pattern, _, _ string) {
		if !strings.Contains(read(t, pkg+"/examples_test.go"), "/examples/"+pattern+`"`) {
			t.Errorf("%s/examples_test.go does not read examples/%s", pkg, pattern)
		}
	}
}

var comment = regexp.MustCompile(`(?m)^#.*\n`)

// equalTo is for copies of a text that other tests give to the real program. Comment lines may differ.
func equalTo(want string) func(*testing.T, string, string, string) {
	return func(t *testing.T, _, _, text string) {
		if comment.ReplaceAllString(text, "") != comment.ReplaceAllString(want, "") {
			t.Errorf("apart from comments, want\n%s", want)
		}
	}
}

// setsTheVariablesOfItsProgram checks that a manifest is YAML, and has the environment that main.go beside it reads.
func setsTheVariablesOfItsProgram(t *testing.T, _, name, text string) {
	for document := range strings.SplitSeq(text, "\n---\n") {
		must(t, yaml.Unmarshal([]byte(document), new(yaml.Node)))
	}
	for _, m := range regexp.MustCompile(`Getenv\("(\w+)"\)`).FindAllStringSubmatch(read(t, "examples/"+path.Dir(name)+"/main.go"), -1) {
		if !strings.HasPrefix(m[1], "KUBERNETES_") && !strings.Contains(text, "- name: "+m[1]) {
			t.Errorf("does not set %s", m[1])
		}
	}
}

// protectsBeforeTheNetwork runs the script with echo in place of meshd. OpenWrt starts its network at 20.
func protectsBeforeTheNetwork(t *testing.T, _, _, text string) {
	script := strings.ReplaceAll(text, "/usr/bin/meshd", "echo") + `[ "$START" -lt 20 ]; start`
	if out, err := exec.CommandContext(t.Context(), "sh", "-euc", script).CombinedOutput(); err != nil || string(out) != "killswitch\n" {
		t.Errorf("the script printed %q, %v", out, err)
	}
}

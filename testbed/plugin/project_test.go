package plugin

import (
	"errors"
	"maps"
	"math/rand/v2"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
	"github.com/planetmesh/planetmesh/testbed/plugin/results"
	"github.com/planetmesh/planetmesh/testbed/registry"
)

func writeFiles(t *testing.T, dir string, files map[string]string) {
	t.Helper()
	for name, text := range files {
		name = filepath.Join(dir, name)
		must(t, errors.Join(os.MkdirAll(filepath.Dir(name), 0o755), os.WriteFile(name, []byte(text), 0o755)))
	}
}

func TestProjectLeavesOutWhatIsIgnoredOrNotIncluded(t *testing.T) {
	dir := t.TempDir()
	writeFiles(t, dir, map[string]string{
		ignoreFile: "# logs\n**/*.log\n!keep.log\nbig\n", "test.yaml": "", "keep.log": "", "src/a.py": "", "src/a.log": "", "big/x": "",
		".git/config": "", "old/state.json": `{"id": "a", "hash": "b"}`, "old/experiment.yaml": "",
		"own/state.json": "{}", "own/experiment.yaml": "",
	})
	for want, include := range map[string][]string{
		"keep.log own own/experiment.yaml own/state.json src src/a.py": nil, "src src/a.py": {"src/a.py"}, "": {},
	} {
		source, err := projectSource(manifest.Project{Directory: dir, Include: include, MaxSize: 1 << 20}, "", dir+"/test.yaml")
		must(t, err)
		if names, err := source.List(); strings.Join(names, " ") != want {
			t.Errorf("include %v: got %v, %v; want %s", include, names, err, want)
		}
	}
	if _, err := projectSource(manifest.Project{Directory: dir}, dir+"/src", "test.yaml"); !errors.Is(err, errWholeHome) {
		t.Errorf("a project above the home directory gives %v", err)
	}
	writeFiles(t, dir, map[string]string{ignoreFile: "\xff\xfeb\x00i\x00g\x00\r\x00\n\x00"})
	if source, err := projectSource(manifest.Project{Directory: dir}, "", "test.yaml"); err != nil || !source.Skip("big") {
		t.Errorf("a pattern in UTF-16 is not applied: %v", err)
	}
	writeFiles(t, dir, map[string]string{ignoreFile: "a["})
	if _, err := projectSource(manifest.Project{Directory: dir}, "", "test.yaml"); err == nil || !strings.Contains(err.Error(), ignoreFile) {
		t.Errorf("an invalid pattern gives %v", err)
	}
}

// The reference is the library's verdict on each single file, which does not depend on a walk through the directories.
func TestProjectHasExactlyTheFilesThatNoPatternIgnores(t *testing.T) {
	dir := t.TempDir()
	files := map[string]string{"z": "", "a/z": "", "a/y.log": "", "a/a/z": "", "a/b/z": "", "a/b/y.log": "", "b/a/z": "", "b/y.log": ""}
	writeFiles(t, dir, files)
	elements := []string{"a", "b", "z", "*", "**", "*.log", "[ab]"}
	for seed := range uint64(200) {
		random := rand.New(rand.NewPCG(seed, 0))
		var patterns []string
		for i := range 2 + random.IntN(3) {
			pattern := ""
			for range 1 + random.IntN(3) {
				pattern = path.Join(pattern, elements[random.IntN(len(elements))])
			}
			patterns = append(patterns, strings.Repeat("!", i%2)+pattern)
		}
		writeFiles(t, dir, map[string]string{ignoreFile: strings.Join(patterns, "\n")})
		ignored, err := readIgnoreFile(filepath.Join(dir, ignoreFile))
		must(t, err)
		source, err := projectSource(manifest.Project{Directory: dir, MaxSize: 1 << 20}, "", "test.yaml")
		must(t, err)
		names, err := source.List()
		must(t, err)
		for _, file := range slices.Sorted(maps.Keys(files)) {
			if matches, _ := ignored.MatchesOrParentMatches(file); matches == slices.Contains(names, file) {
				t.Errorf("the patterns %q give %q, which is wrong for %s", patterns, names, file)
			}
		}
		for i, name := range names {
			if parent := path.Dir(name); parent != "." && !slices.Contains(names[:i], parent) || slices.Contains(names[:i], name) {
				t.Errorf("the patterns %q give %q; want %s once, after its directory", patterns, names, name)
			}
		}
	}
}

func TestClusterGetsTheProjectOnItsBaseImage(t *testing.T) {
	inDirectory(t, func(t *testing.T) {
		edits := strings.NewReplacer("v1alpha1", "v1alpha4", "  runs: 2\n  timeout: 6s", "  project: {image: 'python:3'}",
			`"example.org/app:latest"`, "$(planet.project), command: [python3, node.py]")
		writeFiles(t, ".", map[string]string{"test.yaml": edits.Replace(experiment), "node.py": "1", ".env": "TOKEN=1"})
		c := &imageCluster{fakeCluster: newCluster(), store: registry.Store(t.TempDir()), address: "192.0.2.1"}
		const run = "run test.yaml --set pods=2"
		mustExit(t.Context(), t, c, 0, run, "uploading the image planet-project")
		for _, want := range []string{`"python:3"`, `"workingDir": "/project"`, `/planet-project@sha256:`, `"unpack"`} {
			mustHave(t, "test-results/runs/001-001/manifests.json", want)
		}
		writeFiles(t, ".", map[string]string{"node.py": "2", "notes.txt": ""})
		mustExit(t.Context(), t, c, 1, run+" --runs 2", "has changed since the runs in test-results: node.py")
		writeFiles(t, ".", map[string]string{"node.py": "1", ignoreFile: "notes.txt"})
		mustExit(t.Context(), t, c, 0, run+" --runs 2")
		must(t, os.Remove("node.py"))
		mustExit(t.Context(), t, c, 0, "run test-results/test.tar.gz --runs 2")
		mustExit(t.Context(), t, c, 0, "run test-results/experiment.yaml --set pods=2 --out unpacked")
		var infos []string
		for _, dir := range []string{"test-results/", "test-replay/", "unpacked/"} {
			text, err := os.ReadFile(dir + results.ProjectInfoFile)
			must(t, err)
			infos = append(infos, string(text))
		}
		if infos[0] != infos[2] || !strings.Contains(infos[1], `"leftOut": 1`) {
			t.Errorf("want the same snapshot, which lacks .env in the replay: %q", infos)
		}
	})
}

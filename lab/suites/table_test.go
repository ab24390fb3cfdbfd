package main

import (
	"go/build/constraint"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

const root = "../.."

func read(t *testing.T, path ...string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(path...))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func realTable(t *testing.T) *table {
	t.Helper()
	loaded, err := loadTable(filepath.Join(root, tableFile))
	if err != nil {
		t.Fatal(err)
	}
	return loaded
}

func realPackages(t *testing.T) packages {
	t.Helper()
	all, err := readPackages(os.DirFS(root))
	if err != nil {
		t.Fatal(err)
	}
	return all
}

func realFiles(t *testing.T) (files []string) {
	t.Helper()
	err := fs.WalkDir(os.DirFS(root), ".", func(name string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && (name == ".git" || name == "bin"):
			return fs.SkipDir
		case !entry.IsDir():
			files = append(files, name)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return files
}

func TestBadRowsAreRefused(t *testing.T) {
	const good = "suites:\n  - {name: a, tier: heavy, help: h, about: x, run: r}\n"
	for row, want := range map[string]string{
		"{name: b, tier: ci, help: h, abuot: x, run: r}":               "line 3",
		"{tier: ci, help: h, about: x, run: r}":                        "no name",
		"{name: a, tier: ci, help: h, about: x, run: r}":               "same name",
		"{name: b, tier: fast, help: h, about: x, run: r}":             "tier must be",
		"{name: b, tier: ci, help: h, about: x, run: r, shard: 5}":     "shard must be",
		"{name: b, tier: ci, help: h, about: x}":                       "needs the keys",
		"{name: b, tier: ci, help: h, run: r}":                         "about is missing",
		"{name: b, tier: ci, help: h, about: x, run: r, coveredBy: b}": "coveredBy must",
		"{name: b, tier: manual, help: h, run: r, combines: a c}":      "combines must",
		"{name: 'b,X=1', tier: heavy, about: x}":                       "suite b needs",
		"{name: 'a,X=1', tier: heavy, about: x, run: r}":               "delete the key run",
		"{name: 'a,X=1', tier: ci, about: x}":                          "takes no variable",
	} {
		if _, err := parseTable([]byte(good + "  - " + row)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: error %v, want %q", row, err, want)
		}
	}
}

func TestTestAllLeavesNothingOut(t *testing.T) {
	table := realTable(t)
	commands := table.Prelude + read(t, root, ".ci/kernel")
	for _, s := range table.Suites {
		commands += s.Run + "\n"
		hasVariants := slices.ContainsFunc(table.testAll(), func(v suite) bool { return strings.HasPrefix(v.Name, s.Name+",") })
		if s.Tier == tierManual && !hasVariants && s.Combines == "" && regexp.MustCompile(`^(demo|e2e|soak|fuzz)`).MatchString(s.Name) {
			t.Errorf("%s has the tier manual, which make test-all does not run", s.Name)
		}
		if strings.Contains(s.Run, "docs/") && !strings.Contains(s.Run, "$docs/") {
			t.Errorf("%s names docs/ instead of $docs", s.Name)
		}
	}
	programs, err := filepath.Glob(filepath.Join(root, "lab/demo/*/main.go"))
	if err != nil || len(programs) == 0 {
		t.Fatalf("found no demo: %v", err)
	}
	for _, program := range programs {
		dir := strings.TrimPrefix(filepath.Dir(program), root)
		runsDemo := func(s suite) bool { return s.Tier != tierManual && strings.Contains(s.Run+table.Prelude, "."+dir) }
		if !slices.ContainsFunc(table.Suites, runsDemo) {
			t.Errorf("no suite runs .%s", dir)
		}
	}
	for tag, file := range testTags(t) {
		if !regexp.MustCompile(`(-tags|\.ci/tagged) ('[a-z ]*)?` + tag + `\b`).MatchString(commands) {
			t.Errorf("no suite runs the tests with the build tag %s, such as %s", tag, file)
		}
	}
}

// testTags returns the build tags that select tests, each with one of its files.
func testTags(t *testing.T) map[string]string {
	t.Helper()
	platform := []string{"linux", "unix", "darwin", "windows", "amd64", "arm64", "race", "cgo"}
	tags := make(map[string]string)
	for _, name := range realFiles(t) {
		if !strings.HasSuffix(name, "_test.go") {
			continue
		}
		if line, _, _ := strings.Cut(read(t, root, name), "\n"); constraint.IsGoBuild(line) {
			for _, tag := range regexp.MustCompile(`\w+`).FindAllString(strings.TrimPrefix(line, "//go:build"), -1) {
				if !slices.Contains(platform, tag) {
					tags[tag] = name
				}
			}
		}
	}
	if tags["integration"] == "" {
		t.Fatalf("the build tags are %v", tags)
	}
	return tags
}

func TestWorkflowRunsEverySuiteOfCI(t *testing.T) {
	workflow := read(t, root, ".github/workflows/ci.yml")
	table := realTable(t)
	for _, s := range table.where(suite.inCI) {
		cover, _ := table.find(s.CoveredBy)
		if !cover.inCI() && !regexp.MustCompile(`(make:|run: make).* `+s.Name+`[\s,]`).MatchString(workflow) {
			t.Errorf("no job of .github/workflows/ci.yml runs %s", s.Name)
		}
	}
}

// After a rename, a stale pattern would leave a suite out in silence.
func TestEveryPatternMatchesAFile(t *testing.T) {
	c := &change{packages: realPackages(t)}
	files := realFiles(t)
	for _, s := range realTable(t).Suites {
		for _, pattern := range s.About.list() {
			if !slices.ContainsFunc(files, func(file string) bool { return c.matches(pattern, file) }) {
				t.Errorf("%s is about %s, which matches no file", s.Name, pattern)
			}
		}
	}
}

func TestSuitesAreAboutThePackagesAndScriptsThatTheyRun(t *testing.T) {
	table, all := realTable(t), realPackages(t)
	named := regexp.MustCompile(`(?:\./|\s|^)((?:\.ci|internal|overlay|meshd|kubeinit)/[a-z0-9/-]*[a-z0-9])(?:\s|$)`)
	for _, s := range table.where(func(s suite) bool { return s.Tier == tierHeavy }) {
		base, _ := splitName(s.Name)
		command, _ := table.find(base)
		for _, match := range named.FindAllStringSubmatch(command.Run, -1) {
			file := match[1]
			if all[file] != nil {
				file += "/file.go"
			}
			if file != ".ci/deps" && !newChange(table, table, all, []string{file}).canAffect(s) {
				t.Errorf("%s runs %s, but is not about it", s.Name, match[1])
			}
		}
	}
}

func TestEachSuiteIsInOneShard(t *testing.T) {
	table := realTable(t)
	var suites []suite
	for _, shard := range []string{"1", "2", "3/4", "4/4"} {
		part, err := ofShards(table.testAll(), shard)
		if err != nil || len(part) == 0 {
			t.Fatalf("shard %s has %d suites: %v", shard, len(part), err)
		}
		suites = append(suites, part...)
	}
	if !slices.Equal(suites, table.testAll()) {
		t.Errorf("the shards have %d suites, want each of %d suites once", len(suites), len(table.testAll()))
	}
	if _, err := ofShards(nil, "1/3"); err == nil || !strings.Contains(err.Error(), "the shards are") {
		t.Errorf("an unknown shard: %v", err)
	}
}

func TestSuiteIsLeftOutOnlyIfAnotherSuiteDoesItsWork(t *testing.T) {
	table := realTable(t)
	for _, tt := range []struct{ shard, skip, with, without string }{
		{with: "race e2e-testbed-studies sim-idle", without: "race-short demo-kube e2e-testbed e2e-studies"},
		{shard: "1", with: "race-short", without: "race"},
		{skip: "race e2e-kube%", with: "race-short demo-kube", without: "race e2e-kube,PART=apt"},
		{skip: "ci e2e-studies", with: "e2e-testbed race", without: "lint integration e2e-studies e2e-testbed-studies"},
	} {
		for variable, value := range map[string]string{"SHARD": tt.shard, "SKIP": tt.skip, "SUITES": "", "SINCE": ""} {
			t.Setenv(variable, value)
		}
		names, err := chooseFromEnvironment(table, table.testAll())
		if err != nil {
			t.Fatal(err)
		}
		for name := range strings.FieldsSeq(tt.with + " " + tt.without) {
			if want := slices.Contains(strings.Fields(tt.with), name); slices.Contains(names, name) != want {
				t.Errorf("SHARD=%s SKIP='%s' runs %s: want %v", tt.shard, tt.skip, name, want)
			}
		}
	}
}

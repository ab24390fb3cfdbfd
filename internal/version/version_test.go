package version

import (
	"fmt"
	"os"
	"regexp"
	"runtime/debug"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

func TestBuildInfoIsReadForMainModuleAndDependency(t *testing.T) {
	vcs := func(modified string) []debug.BuildSetting {
		return []debug.BuildSetting{
			{Key: "vcs.revision", Value: "0123456789abcdef"},
			{Key: "vcs.time", Value: "2026-05-01T10:00:00Z"},
			{Key: "vcs.modified", Value: modified},
		}
	}
	tests := []struct {
		name string
		info debug.BuildInfo
		want Build
	}{
		{
			"main module, clean",
			debug.BuildInfo{Main: debug.Module{Path: module, Version: "v1.2.3"}, Settings: vcs("false")},
			Build{Commit: "0123456789abcdef", Date: "2026-05-01T10:00:00Z"},
		},
		{
			"main module, changed tree, no version",
			debug.BuildInfo{Main: debug.Module{Path: module, Version: "(devel)"}, Settings: vcs("true")},
			Build{Commit: "0123456789abcdef-dirty", Date: "2026-05-01T10:00:00Z"},
		},
		{
			"changed tree without revision",
			debug.BuildInfo{
				Main:     debug.Module{Path: module},
				Settings: []debug.BuildSetting{{Key: "vcs.modified", Value: "true"}},
			},
			Build{},
		},
		{
			"embedded: the host program's revision is not ours",
			debug.BuildInfo{
				Main:     debug.Module{Path: "example.org/host", Version: "v9.0.0"},
				Deps:     []*debug.Module{{Path: "example.org/x", Version: "v8.0.0"}, {Path: module, Version: "v0.0.0-20260501100000-ba9876543210"}},
				Settings: vcs("false"),
			},
			Build{Commit: "ba9876543210"},
		},
		{
			"embedded through a replace directive",
			debug.BuildInfo{
				Main: debug.Module{Path: "example.org/host"},
				Deps: []*debug.Module{{Path: module, Version: "v1.2.3", Replace: &debug.Module{Path: "../fork", Version: "(devel)"}}},
			},
			Build{},
		},
		{"go install of a release", debug.BuildInfo{Main: debug.Module{Path: module, Version: "v1.2.3"}}, Build{}},
		{
			"go install of a commit",
			debug.BuildInfo{Main: debug.Module{Path: module, Version: "v1.2.4-0.20260501100000-ba9876543210"}},
			Build{Commit: "ba9876543210"},
		},
		{"absent", debug.BuildInfo{Main: debug.Module{Path: "example.org/host"}}, Build{}},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			if diff := cmp.Diff(tt.want, fromInfo(&tt.info)); diff != "" {
				t.Errorf("fromInfo (-want +got):\n%s", diff)
			}
		})
	}
}

func TestLinkedValuesWinOverBuildInfo(t *testing.T) {
	got := Build{Version: "v2.0.0", Commit: "abc"}.or(Build{Commit: "def", Date: "today"})
	want := Build{Version: "v2.0.0", Commit: "abc", Date: "today"}
	if got != want {
		t.Errorf("or = %+v, want %+v", got, want)
	}
}

func TestLineShortensCommitAndOmitsWhatIsUnknown(t *testing.T) {
	tests := []struct {
		name  string
		build Build
		want  string
	}{
		{
			"full", Build{Version: "v1.2.3", Commit: "0123456789abcdef", Date: "2026-05-01T10:00:00Z"},
			"v1.2.3 (commit 0123456789ab, 2026-05-01T10:00:00Z, go1.26 linux/amd64)",
		},
		{"go install of a version", Build{Version: "v1.2.3"}, "v1.2.3 (go1.26 linux/amd64)"},
		{
			"changed tree keeps its mark", Build{Version: "1.2.3", Commit: "0123456789abcdef-dirty"},
			"1.2.3 (commit 0123456789ab-dirty, go1.26 linux/amd64)",
		},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			if got := tt.build.line("go1.26", "linux/amd64"); got != tt.want {
				t.Errorf("line(%+v) = %q, want %q", tt.build, got, tt.want)
			}
		})
	}
}

// A test binary has neither tags nor linked values.
func TestStringIsOneLineThatBeginsWithTheNumber(t *testing.T) {
	if s := String(); !strings.HasPrefix(s, Number+" (") || strings.ContainsAny(s, "\r\n") {
		t.Errorf("String() = %q, want one line that begins with %s", s, Number)
	}
}

func TestNumberFollowsTheReleases(t *testing.T) {
	table, err := os.ReadFile("releases.txt")
	if err != nil {
		t.Fatal(err)
	}
	var numbers [][]int
	add := func(number string) {
		n := make([]int, 3)
		if _, err := fmt.Sscanf(number, "%d.%d.%d", &n[0], &n[1], &n[2]); err != nil {
			t.Fatalf("%q: %v", number, err)
		}
		if len(numbers) > 0 && slices.Compare(numbers[len(numbers)-1], n) >= 0 {
			t.Errorf("%s is not later than the release before it", number)
		}
		numbers = append(numbers, n)
	}
	row := regexp.MustCompile(`^\d+\.\d+\.\d+ [0-9a-f]{40}\n$`)
	for line := range strings.Lines(string(table)) {
		if row.MatchString(line) {
			add(line)
		} else if !strings.HasPrefix(line, "#") {
			t.Errorf("releases.txt: %q: want a number and a full commit hash", line)
		}
	}
	add(Number)
}

// The tests of stored data open whichever recordings exist, so a missing one would go unnoticed there.
func TestEveryReleaseIsRecorded(t *testing.T) {
	table, err := os.ReadFile("releases.txt")
	if err != nil {
		t.Fatal(err)
	}
	releases := regexp.MustCompile(`(?m)^\d+\.\d+\.\d+`).FindAllString(string(table), -1)
	if !strings.HasSuffix(Number, "-dev") { // The commit of a release cannot be in its own table.
		releases = append(releases, Number)
	}
	for pattern, recorded := range map[string][]string{
		"internal/testsupport/meshdstate/testdata/%s.json.gz": releases,
		"overlay/core/testdata/state-%s.json":                 releases,
		"kubeinit/internal/storedtest/testdata/%s.zip":        releases,
		"testbed/plugin/testdata/stored/%s.tar.gz":            releases[1:], // 0.1.0 had no test bed
	} {
		for _, release := range recorded {
			if _, err := os.Stat("../../" + fmt.Sprintf(pattern, release)); err != nil {
				t.Errorf(`%v; see "Make a release" in docs/dev/conventions.md`, err)
			}
		}
	}
}

package plugin

import (
	"archive/tar"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/testbed/project"
	"github.com/planetmesh/planetmesh/testbed/registry"
)

// projectCluster writes an experiment whose container has a project and further keys, and returns a cluster for it.
func projectCluster(t *testing.T, keys string) *imageCluster {
	t.Helper()
	edits := strings.NewReplacer("v1alpha1", "v1alpha4", "  runs: 2\n  timeout: 6s", "  project: {image: 'python:3'}", "[2, 3]", "[2]",
		`"example.org/app:latest"`, "$(planet.project), "+keys)
	writeFiles(t, ".", map[string]string{"test.yaml": edits.Replace(experiment), "node.py": "1"})
	return &imageCluster{fakeCluster: newCluster(), store: registry.Store(t.TempDir()), address: "192.0.2.1"}
}

// publishAsAlice runs test.yaml, and returns the summary and all names and contents in the archive.
func publishAsAlice(t *testing.T, c *imageCluster, flags string) (s summary, packed string) {
	t.Helper()
	var out, errs bytes.Buffer
	std := cli.Std{In: strings.NewReader(""), Out: &out, Err: &errs, Env: []string{"HOME=/home/alice", "USER=alice"}}
	if code := cli.Main(t.Context(), newRoot(c), strings.Fields("run test.yaml --json "+flags), std); code != 0 {
		t.Fatalf("exit code %d: %s", code, &errs)
	}
	must(t, json.Unmarshal(out.Bytes(), &s))
	if _, err := os.Stat("test-results/test.tar.gz"); (err == nil) != (s.Archive != "") {
		t.Fatalf("the summary names the archive %q: %v", s.Archive, err)
	}
	if s.Archive != "" {
		for h, content := range untar(t, s.Archive) {
			packed += h.Name + "\n" + string(content)
		}
	}
	return s, packed
}

func git(t *testing.T, args ...string) {
	t.Helper()
	if out, err := exec.CommandContext(t.Context(), "git", args...).CombinedOutput(); err != nil {
		t.Fatalf("git %v: %v: %s", args, err, out)
	}
}

// Each private file has the word "private" in its name or content, and each other file has the word "public".
func TestArchiveOfADrawnProjectHasNoPrivateByte(t *testing.T) {
	for seed := range uint64(6) {
		inDirectory(t, func(t *testing.T) {
			random := rand.New(rand.NewPCG(seed, 0))
			c := projectCluster(t, "command: [python3, node.py, .settings]")
			files := map[string]string{".settings": "public-named /home/alice/data"}
			var public, later []string
			for i := range 24 {
				dir := []string{"", "src/", "src/deep/", "vendor/"}[random.IntN(4)]
				name := fmt.Sprint("private-", i)
				switch random.IntN(8) {
				case 0:
					files[dir+".gitignore"] += "/" + name + "\n"
				case 1:
					files[dir+".gitignore"] += name + "/\n"
					name += "/inner/file"
				case 2:
					name = "." + name
				case 3:
					name = []string{".hg/", ".svn/", "CVS/", "RCS/"}[random.IntN(4)] + name
				case 4:
					files[ignoreFile] += dir + name + "\n"
				case 5:
					later = append(later, dir+name)
				default:
					name = fmt.Sprint("public-", i, ".py")
					public = append(public, name)
				}
				files[dir+name] = "content of " + name
			}
			for _, name := range []string{"HEAD", "objects/ab/private-object", "refs/heads/private-branch"} {
				files["vendor/mirror/"+name] = "private-history" // a bare repository
			}
			writeFiles(t, ".", files)
			if seed%3 > 0 {
				git(t, "init", "--quiet")
			}
			if seed%3 == 2 {
				git(t, "init", "--quiet", "vendor")
			}
			c.written = map[string]string{"trace.csv": "public-trace", ".private-state": ""}
			publishAsAlice(t, c, "")
			exclusions := ignoreFile
			if seed%2 == 1 {
				exclusions = ".gitignore"
			}
			writeFiles(t, ".", map[string]string{exclusions: files[exclusions] + strings.Join(later, "\n")})
			for _, name := range later[:len(later)/2] {
				must(t, os.Remove(name))
			}
			s, packed := publishAsAlice(t, c, "")
			for _, word := range []string{"private-", "alice"} {
				if i := strings.Index(packed, word); i >= 0 {
					t.Errorf("seed %d: the archive has %.60q", seed, packed[i:])
				}
			}
			for _, want := range append(public, "public-named /home/author/data", "public-trace") {
				if !strings.Contains(packed, want) {
					t.Errorf("seed %d: the archive lacks %s: %+v", seed, want, s.Contents)
				}
			}
		})
	}
}

func TestOutputsAndHiddenDirectoriesPublishNothingPrivate(t *testing.T) {
	inDirectory(t, func(t *testing.T) {
		c := projectCluster(t, "command: [python3, node.py, .cfg/app.toml]")
		writeFiles(t, ".", map[string]string{
			".gitignore": "need.dat\nlat.csv", "need.dat": "private-data", "lat.csv": "private-old",
			".cfg/app.toml": "public-named", ".cfg/notes": "private-notes",
		})
		c.outputs = map[string]string{
			"src/need.dat": "private-data, changed", "renamed": "private-notes", "src/.git/config": "private-git", ".hid": "private-hidden",
			"env.txt": "USER=alice public-output", "lat.csv": "public-result", "copy/notes": "private-notes, and more",
		}
		s, packed := publishAsAlice(t, c, "")
		if found := regexp.MustCompile(`private-\w+|.{0,20}alice`).FindAllString(packed, -1); found != nil {
			t.Errorf("the archive has %q", found)
		}
		for _, want := range []string{"public-named", "env.txt\nUSER=author public-output", "public-result"} {
			if !strings.Contains(packed, want) {
				t.Errorf("the archive lacks %q: %+v", want, s.Contents)
			}
		}
		if _, packed = publishAsAlice(t, c, "--publish outputs/.hid"); !strings.Contains(packed, "private-hidden") {
			t.Error("--publish has not added the output")
		}
	})
}

func TestOutputThatQuotesAnOmittedFileWithholdsTheArchive(t *testing.T) {
	inDirectory(t, func(t *testing.T) {
		c := projectCluster(t, "command: [python3, node.py]")
		const notes, value = "the first participant is Carol\n", "correct-horse-battery"
		writeFiles(t, ".", map[string]string{
			".gitignore": "*.txt", "notes.txt": notes, "other.txt": "the first participant is Dave",
			".env": "HOST=server-0.example.org\nexport DB_PASS='" + value + "'\n", ".hosts": "HOST=server-1.example.org\nPORT=1",
		})
		c.outputs = map[string]string{"all.tar": "\x00\x00\x00" + notes + "\x00", "log": "using " + value + " at server-1.example.org"}
		s, _ := publishAsAlice(t, c, "")
		undecided := regexp.MustCompile(`\S+ \(`).FindAllString(strings.Join(s.Contents.Undecided, " "), -1)
		slices.Sort(undecided)
		if s.Archive != "" || !slices.Equal(slices.Compact(undecided), []string{"Text/.env (", "Text/notes.txt ("}) {
			t.Fatalf("got %+v", s.Contents)
		}
		s, packed := publishAsAlice(t, c, "--publish Text/.env --publish Text/notes.txt")
		if !strings.Contains(packed, value) || strings.Contains(packed, "server-0") {
			t.Errorf("got %+v", s.Contents)
		}
	})
}

func TestFileThatAProgramDerivesFromAnOmittedTemplateWithholdsTheArchive(t *testing.T) {
	inDirectory(t, func(t *testing.T) {
		c := projectCluster(t, "command: [python3, node.py]")
		const private = "diagnosis of the first participant"
		writeFiles(t, ".", map[string]string{".gitignore": "*.in", "node.in": "name NODE\r\n" + private + "\r\nrate 5\r\n"})
		c.written = map[string]string{"run/rate": "rate 5\n", "run/node.conf": "name app-0\n" + private + "\nrate 5\n"}
		s, _ := publishAsAlice(t, c, "")
		undecided := strings.Join(s.Contents.Undecided, " ")
		if s.Archive != "" || !strings.HasPrefix(undecided, "Text/node.in (") || strings.Contains(undecided, "run/rate") {
			t.Fatalf("got %+v", s.Contents)
		}
		writeFiles(t, ".", map[string]string{".planetignore": "run/*.conf"})
		if s, packed := publishAsAlice(t, c, ""); !strings.Contains(packed, "run/rate") || strings.Contains(packed, private) {
			t.Errorf("got %+v", s.Contents)
		}
	})
}

func TestArchivesInTheProjectPublishNothingPrivate(t *testing.T) {
	inDirectory(t, func(t *testing.T) {
		c := projectCluster(t, "command: [python3, node.py]")
		writeFiles(t, ".", map[string]string{"notes.dat": "private"})
		s, _ := publishAsAlice(t, c, "")
		must(t, errors.Join(os.Rename(s.Archive, "first.tar.gz"), os.RemoveAll("test-results")))
		git(t, "init", "--quiet")
		git(t, "add", "notes.dat", "node.py")
		git(t, "-c", "user.name=a", "-c", "user.email=a@example.org", "commit", "--quiet", "--message", "first")
		git(t, "archive", "--output", "backup.zip", "HEAD")
		git(t, "archive", "--output", "backup.tgz", "--prefix", "top/", "HEAD")
		git(t, "archive", "--output", "public.tgz", "HEAD", "node.py")
		git(t, "rm", "--quiet", "--cached", "notes.dat")
		writeFiles(t, ".", map[string]string{".gitignore": "notes.dat"})
		s, _ = publishAsAlice(t, c, "")
		want := []string{"backup.tgz (contains top/notes.dat)", "backup.zip (contains notes.dat)"}
		if !slices.Equal(s.Contents.Undecided, want) || !slices.Contains(s.Contents.LeftOut, "first.tar.gz (an earlier archive)") {
			t.Errorf("got %+v", s.Contents)
		}
	})
}

func TestLoginThatMayBeAWordOfTheResultsIsNeverReplaced(t *testing.T) {
	const result = "sender,receiver\nalice,bob\n"
	inDirectory(t, func(t *testing.T) {
		c := projectCluster(t, "command: [python3, node.py]")
		c.outputs = map[string]string{"messages.csv": result, "by-alice": "", "env.json": `{"LOGNAME": "alice"}`}
		s, _ := publishAsAlice(t, c, "")
		undecided := strings.Join(s.Contents.Undecided, "\n")
		for name, want := range map[string]bool{"messages.csv": true, "by-alice": true, "env.json": false} {
			if s.Archive != "" || strings.Contains(undecided, "/outputs/"+name+")") != want {
				t.Errorf("%s: the archive is %q, and the author must decide on:\n%s", name, s.Archive, undecided)
			}
		}
		_, packed := publishAsAlice(t, c, "--publish Login/alice")
		if !strings.Contains(packed, result) || !strings.Contains(packed, `{"LOGNAME": "author"}`) {
			t.Error("the archive has another result, or the login in a variable")
		}
	})
	inDirectory(t, func(t *testing.T) {
		c := projectCluster(t, "command: [python3, node.py]")
		c.outputs = map[string]string{"messages.csv": result}
		writeFiles(t, ".", map[string]string{"node.py": `send("alice", "bob")`})
		if s, packed := publishAsAlice(t, c, ""); !strings.Contains(packed, result) {
			t.Errorf("a word of the sources has changed or withheld the archive: %+v", s.Contents)
		}
	})
}

func TestFailedPackingKeepsTheEarlierArchive(t *testing.T) {
	inDirectory(t, func(t *testing.T) {
		c := projectCluster(t, "command: [python3, node.py]")
		s, _ := publishAsAlice(t, c, "")
		earlier, err := os.ReadFile(s.Archive)
		must(t, err)
		writeFiles(t, ".", map[string]string{".gitignore": ""})
		t.Setenv("PATH", "") // the packing needs git
		mustExit(t.Context(), t, c, 1, "run test.yaml", "an earlier archive there is out of date")
		if now, err := os.ReadFile(s.Archive); !bytes.Equal(now, earlier) {
			t.Errorf("the archive has changed: %v", err)
		}
	})
}

func TestReportInAnArchiveLinksOnlyItsFiles(t *testing.T) {
	inDirectory(t, func(t *testing.T) {
		s, packed := publishAsAlice(t, projectCluster(t, "command: [python3, node.py]"), "")
		names := map[string]bool{}
		for h := range untar(t, s.Archive) {
			names[h.Name] = true
		}
		for _, link := range regexp.MustCompile(`<a href="([^#"]+)"`).FindAllStringSubmatch(packed, -1) {
			if !names["test/"+link[1]] {
				t.Errorf("the link to %s is dead", link[1])
			}
		}
		if !strings.Contains(packed, `<a href="plot.svg"`) {
			t.Error("the link to plot.svg is missing")
		}
		mustHave(t, "test-results/report.html", `<a href="plot.pdf"`)
	})
}

func TestLikelySecretWithholdsTheArchiveUntilTheAuthorDecides(t *testing.T) {
	inDirectory(t, func(t *testing.T) {
		c := projectCluster(t, "command: [python3, node.py], env: [{name: DB_PASSWORD, value: hunter2}]")
		writeFiles(t, ".", map[string]string{
			"db.yaml": strings.Repeat("# padding\n", 5000) + "url: postgres://study:hunter3@db/study", "tool": "\x00/home/alice/src/tool.c",
		})
		s, _ := publishAsAlice(t, c, "")
		want := []string{"DB_PASSWORD (a secret in the experiment)", "db.yaml (looks like a secret)", "tool (has your home directory)"}
		if s.Archive != "" || s.Runs != 1 || !slices.Equal(s.Contents.Undecided, want) {
			t.Fatalf("got %+v", s)
		}
		writeFiles(t, ".", map[string]string{".gitignore": "db.yaml"})
		s, packed := publishAsAlice(t, c, "--publish DB_PASSWORD --publish tool")
		if s.Resumed != 1 || strings.Contains(packed, "hunter3") || !slices.Contains(s.Contents.Packed, "tool") {
			t.Errorf("got %+v", s)
		}
		if s, _ = publishAsAlice(t, c, ""); s.Archive != "" {
			t.Error("the earlier archive has stayed")
		}
	})
}

func TestReplayNamesTheNeededFileThatItsArchiveLacks(t *testing.T) {
	inDirectory(t, func(t *testing.T) {
		c := projectCluster(t, "command: [./bin/node]")
		writeFiles(t, ".", map[string]string{"bin/node": "", ".gitignore": "bin"})
		mustExit(t.Context(), t, c, 0, "run test.yaml --runs 2")
		mustExit(t.Context(), t, c, 0, "run test-results/test.tar.gz", "the archive lacks bin, which the experiment needs")
		mustExit(t.Context(), t, c, 0, "run test.yaml --runs 2 --publish bin/node")
		var names []string
		for h, content := range untar(t, "test-results/test.tar.gz") {
			if h.Name == "test/project.tar" {
				must(t, project.Walk(bytes.NewReader(content), 1<<20, func(h *tar.Header, _ io.Reader) error {
					names = append(names, h.Name)
					return nil
				}))
			}
		}
		if want := []string{"bin", "bin/node", "node.py", "world.json"}; !slices.Equal(names, want) {
			t.Errorf("got %v, want %v", names, want)
		}
	})
}

func TestSweepGainsAValueAndRunsAfterAnEditOfThePaper(t *testing.T) {
	inDirectory(t, func(t *testing.T) {
		c := projectCluster(t, "command: [python3, node.py]")
		writeFiles(t, ".", map[string]string{"paper/main.tex": "first-draft", "input.txt": "1",
			"paper/main.synctex.gz": "1", "draw_all.py": "first-draft", "algo_a.py": "1", "node.py": `open("input.txt"); load(f"algo_{x}")`})
		publishAsAlice(t, c, "--set pods=3")
		writeFiles(t, ".", map[string]string{"paper/main.tex": "second", "paper/main.synctex.gz": "2", "draw_all.py": "", "plot.py": ""})
		s, packed := publishAsAlice(t, c, "--set pods=2,3 --runs 2")
		if s.Resumed != 1 || s.Runs != 4 || strings.Contains(packed, "first-draft") {
			t.Errorf("got %+v", s)
		}
		if _, packed = publishAsAlice(t, c, "--set pods=2,3 --runs 2 --publish draw_all.py"); !strings.Contains(packed, "first-draft") {
			t.Error("--publish has not added the script of the first snapshot")
		}
		mustHave(t, "test-results/runs/002-001/manifests.json", `"parallelism": 3`)
		mustExit(t.Context(), t, c, 0, "run test-results/test.tar.gz")
		writeFiles(t, ".", map[string]string{"input.txt": "2", "algo_a.py": "2"})
		mustExit(t.Context(), t, c, 1, "run test.yaml --set pods=2,3 --runs 3", "since the runs in test-results: algo_a.py, input.txt")
	})
}

func TestEditOfAFileThatAProgramOfTheHostNamesIsNoticed(t *testing.T) {
	t.Chdir(t.TempDir())
	writeFiles(t, ".", map[string]string{
		"node.py": `open("input.txt"); open(".settings")`, "input.txt": "", ".settings": "", ".notes": "", "paper.tex": "", "paper.out": "",
		".venv/lib/module.py": "", ".idea/state": "",
	})
	got := stampWorkingDirectory("test.yaml", []string{".venv/bin/python"}).Files()
	if want := []string{".settings", ".venv/lib/module.py", "input.txt", "node.py"}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

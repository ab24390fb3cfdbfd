package hostview

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func newHome(t *testing.T) string {
	home, err := filepath.EvalSymlinks(t.TempDir())
	must(t, errors.Join(err, os.MkdirAll(home+"/project/.venv/bin", 0o755), os.MkdirAll(home+"/.ssh", 0o700)))
	return home
}

// The interpreter is behind a random chain of absolute and relative links to files and to directories.
func TestPodSeesEveryStepToTheProgramOfTheShell(t *testing.T) {
	for seed := range uint64(30) {
		random, home := rand.New(rand.NewPCG(seed, 0)), newHome(t)
		program := home + "/pythons/3.12/bin/python3"
		must(t, errors.Join(os.MkdirAll(filepath.Dir(program), 0o755), os.WriteFile(program, []byte("#!/bin/sh\n"), 0o755)))
		steps := []string{program, home + "/pythons/3.12/lib"}
		link := func(name, target string) {
			if random.IntN(2) == 0 {
				target, _ = filepath.Rel(filepath.Dir(name), target)
			}
			must(t, errors.Join(os.MkdirAll(filepath.Dir(name), 0o755), os.Symlink(target, name)))
			steps = append(steps, name)
		}
		last := program
		for i := range random.IntN(4) {
			name := fmt.Sprint(home, []string{"/", "/tools/", "/project/"}[random.IntN(3)], i)
			if random.IntN(2) == 0 {
				link(name, filepath.Dir(last))
				last = name + "/" + filepath.Base(last)
			} else {
				link(name+"/python3", last)
				last = name + "/python3"
			}
		}
		link(home+"/project/.venv/bin/python3", last)
		ignoresAll := seed%2 == 0
		b := NewBuilder(Project{home + "/project", func(string) bool { return !ignoresAll }}, home)
		env := []string{"HOME=" + home, "PATH=" + home + "/project/.venv/bin:/usr/bin:/bin"}
		b.ShowEnvironment(env)
		v := b.View()
		for _, step := range steps {
			if !b.copied(step) && !v.Has(step) && v.Links[step] == "" {
				t.Errorf("seed %d: %+v lacks %s", seed, v, step)
			}
		}
		if v.Has(home + "/.ssh") {
			t.Errorf("seed %d: %+v has the home directory", seed, v)
		}
		shell, _ := filepath.EvalSymlinks("/bin/sh")
		if !b.AddProgram("python3", env) || b.AddProgram("python2", env[:1]) || !slices.Contains(b.Programs(), program) ||
			!slices.Contains(b.Programs(), shell) {
			t.Errorf("seed %d: the programs are %v", seed, b.Programs())
		}
	}
}

func TestProgramsThatAreMissingOrDifferAreNamed(t *testing.T) {
	home := newHome(t)
	files := []string{home + "/.ssh/hidden", home + "/project/a", home + "/project/b", home + "/project/c"}
	for _, file := range files {
		must(t, os.WriteFile(file, []byte("1"), 0o755))
	}
	before := View{Mounts: []string{home}}.Hash(files)
	must(t, errors.Join(os.WriteFile(files[1], []byte("2"), 0), os.Remove(files[2]), os.Symlink(files[0], files[2])))
	got := before.Differences(View{Mounts: []string{home + "/project"}}.Hash(files))
	if want := []string{files[0] + " is missing", files[1] + " differs", files[2] + " is missing"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestEditableInstallsAreVisibleAndRecorded(t *testing.T) {
	home := newHome(t)
	packages := home + "/project/.venv/lib/python3.13/site-packages"
	must(t, errors.Join(os.MkdirAll(packages, 0o755), os.Mkdir(home+"/a", 0o755), os.Mkdir(home+"/b", 0o755),
		os.Symlink("/bin/sh", home+"/project/.venv/bin/python"), os.WriteFile(packages+"/a.pth", []byte(home+"/a\n"), 0o644),
		os.WriteFile(packages+"/__editable___b_finder.py", []byte("MAPPING = {'b': '"+home+"/b'}"), 0o644)))
	b := NewBuilder(Project{home + "/project", func(string) bool { return true }}, home)
	b.AddCommands([]string{".venv/bin/python"}, nil)
	observe := func() Record { return b.View().Observe(b.Paths(nil), func(string) bool { return false }) }
	before := observe()
	if got, want := before.Private(), []string{home + "/a", home + "/b"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
	for _, size := range []int64{1, maxHashed + 1, maxHashed + 2} {
		must(t, errors.Join(os.WriteFile(home+"/b/m.py", nil, 0o644), os.Truncate(home+"/b/m.py", size)))
		now := observe()
		if got, want := before.Differences(now), []string{home + "/b differs"}; !slices.Equal(got, want) {
			t.Errorf("%d bytes: got %q, want %q", size, got, want)
		}
		before = now
	}
}

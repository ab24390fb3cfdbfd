//go:build integration

package plugin

import (
	"errors"
	"os"
	"strings"
	"testing"
	"time"
)

// findsItsModule acts like Python: it reports the value of a module beside the link through which its interpreter was started, or 1.
const findsItsModule = `own=$(command -v "$(tr '\0' '\n' </proc/$$/cmdline | head -n 1)")
echo v,$(cat "${own%/*}/../lib/v" || echo 1) >> /outputs/metrics.csv`

// addEnvironment creates a virtual environment whose interpreter is sh, and whose module has the value 7.
func (r researcher) addEnvironment(dir string) {
	writeFiles(r.T, r.home+"/"+dir, map[string]string{"lib/v": "7", "bin/activate": ""})
	must(r.T, os.Symlink("/bin/sh", r.home+"/"+dir+"/bin/sh"))
}

// with returns the researcher after an export of variables.
func (r researcher) with(variables ...string) researcher {
	r.env = variables
	return r
}

func (r researcher) activate(dir string) researcher {
	return r.with("PATH=" + r.home + "/" + dir + "/bin:/usr/bin:/bin")
}

func TestLocalInterpreterThatIsNamedByItsPathHasItsEnvironment(t *testing.T) {
	for _, dir := range []string{"../envs/e", ".venv"} {
		t.Run(dir, func(t *testing.T) {
			files := map[string]string{"n.sh": findsItsModule, ignoreFile: ".venv"}
			r := newAuthor(t, current(waived)+projectJob(1, dir+"/bin/sh n.sh"), files)
			r.addEnvironment("work/" + dir)
			r.planet(0, "run work/test.yaml", "v 7", "the archive lacks")
		})
	}
}

func TestLocalRunsAndReplaysHaveTheRecordedEnvironmentOrNameTheDifference(t *testing.T) {
	r := newAuthor(t, current(waived)+projectJob(1, "sh n.sh"), map[string]string{"n.sh": findsItsModule, ignoreFile: ".venv"})
	r.addEnvironment("work/.venv")
	r.activate("work/.venv").planet(0, "run work/test.yaml", "v 7", "the archive lacks", "/.venv/lib")
	r.planet(0, "run work/test.yaml --runs 2", "v 7", "your shell has another PATH")
	r.planet(3, "run test-results/test.tar.gz --runs 1", "different", "v 1",
		"/.venv/lib is missing", "/.venv/bin/sh is missing", "other images")
	r.planet(0, "run test-results/test.tar.gz --runs 1 --allow-host --out trusting", "v 7", "the same images")
	writeFiles(t, r.home, map[string]string{"work/.venv/lib/v": "8"})
	r.planet(1, "run work/test.yaml --runs 3", "/.venv/lib differs")
}

// changeDuringRun overwrites files once the pod has printed its first line.
func (r researcher) changeDuringRun(files ...string) {
	go func() {
		for r.Context().Err() == nil {
			if text, _ := os.ReadFile(r.home + "/test-results/unfinished/pods/app-0/app.log"); strings.Contains(string(text), "waiting") {
				for _, file := range files {
					_ = os.WriteFile(r.home+"/"+file, []byte("echo 2"), 0) // otherwise the run fails
				}
				return
			}
			time.Sleep(50 * time.Millisecond)
		}
	}()
}

func TestLocalRunIsInvalidAfterAChangeOfAScriptsProgramOrOfLinkedData(t *testing.T) {
	const script = "echo waiting; tool; while grep -q 1 data/n; do sleep 0.1; done"
	r := newAuthor(t, current(waived)+projectJob(1, "./run.sh"), map[string]string{"run.sh": script}).activate(".")
	writeFiles(t, r.home, map[string]string{"bin/tool": "echo 1", "dataset/n": "1"})
	must(t, os.Symlink(r.home+"/dataset", r.home+"/work/data"))
	r.changeDuringRun("bin/tool", "dataset/n")
	r.planet(3, "run work/test.yaml", "/bin/tool differs", "/dataset differs")
	r.planet(0, "run work/test.yaml --out steady")
	r.with().planet(3, "run steady/test.tar.gz", "undecided", "/bin/tool is missing", "/dataset is missing")
}

func TestLocalProgramInPathThatNoScriptNamesIsACaution(t *testing.T) {
	r := newAuthor(t, current(waived)+projectJob(1, "echo waiting; until to''ol | grep -q 2; do sleep 0.1; done"), nil).activate(".")
	writeFiles(t, r.home, map[string]string{"bin/tool": "echo 1"})
	r.changeDuringRun("bin/tool")
	r.planet(0, "run work/test.yaml", "caution: 1 of 1 counted runs may have run programs from PATH that changed", "/bin differs")
}

func TestLocalUnpackedArchiveHasItsEnvironmentAndNamesEdits(t *testing.T) {
	r := newAuthor(t, current(waived)+projectJob(1, "sh n.sh"), map[string]string{"n.sh": findsItsModule})
	r.addEnvironment("work/.venv")
	r.activate("work/.venv").planet(0, "run work/test.yaml", "v 7")
	must(t, errors.Join(os.RemoveAll(r.home+"/work"), os.Mkdir(r.home+"/reviewer", 0o755)))
	writeFiles(t, r.home, map[string]string{"test-results/n.sh": "edited"})
	r.with("HOME="+r.home+"/reviewer").planet(0, "run test-results/experiment.yaml --out again", "v 7", "not your edits of n.sh")
}

func TestLocalRunNamesTheVariablesAndFilesThatThePodsLack(t *testing.T) {
	const script = `echo rounds,${ROUNDS:-1} >> /outputs/metrics.csv; cat ../n
echo unbuffered,$PYTHONUNBUFFERED >> /outputs/metrics.csv`
	r := newAuthor(t, current(waived)+projectJob(1, "sh n.sh"), map[string]string{"n.sh": script})
	must(t, os.WriteFile(r.home+"/n", nil, 0o644))
	r.with("ROUNDS=50", "OMP_NUM_THREADS=2", "UNRELATED=1").
		planet(0, "run work/test.yaml", "variables of your shell: OMP_NUM_THREADS, ROUNDS;", "cannot read ../n", "unbuffered 1")
}

func TestLocalTrustedReplayFindsTheCommandInTheUsersOwnHome(t *testing.T) {
	r := newResearcher(t, "")
	writeFiles(t, r.home, map[string]string{
		"tools/bin/tool": "#!/bin/sh\necho v,7 >>/outputs/metrics.csv",
		"work/test.yaml": current(waived) + projectJob(1, r.home+"/tools/bin/tool"),
	})
	r.planet(0, "run work/test.yaml", "v 7")
	for h, content := range untar(t, r.home+"/test-results/test.tar.gz") {
		if strings.Contains(string(content), r.home) {
			t.Errorf("%s has the home directory", h.Name)
		}
	}
	r.planet(0, "run test-results/test.tar.gz --allow-host --runs 2", "v 7", "the same images")
}

package sidecar

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
)

// tellsExits reports whether the kernel keeps the exit status of a process that has been reaped.
func tellsExits(t *testing.T) bool {
	cmd := exec.CommandContext(t.Context(), "true")
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	handle := process(cmd.Process.Pid).openExitHandle()
	defer handle.close()
	_ = cmd.Wait()
	_, known := handle.status()
	return known
}

// Each program produces $n samples, prints "up", and hangs. A program that is not lossy must deliver all samples.
func TestEachSampleOfADrawnProgramIsCountedOrReportedAsLost(t *testing.T) {
	const (
		imports = "import io, multiprocessing, os, pathlib, sys, threading, time\nn = int(sys.argv[1]); m = \"outputs/metrics.csv\"\n"
		write   = "for i in range(n): f.write(\"a,1\\n\")\n"
		plain   = imports + "f = open(m, \"a\")\n" + write
		large   = imports + "f = open(m, \"a\", buffering=8192)\n" + write // a buffer that the program asks for stays
		hang    = `print("up", flush=True); time.sleep(600)`
		thread  = `threading.Thread(target=time.sleep, args=(600,)).start(); `
		forked  = "def work(i): f.write(\"a,1\\n\")\nfork = multiprocessing.get_context(\"fork\")\n"
		pool    = forked + "with fork.Pool(3) as pool: pool.map(work, range(n))\n"
		worker  = forked + "def serve(): [work(i) for i in range(n)]; " + hang + "\np = fork.Process(target=serve); p.start(); p.join()"
		produce = `{ yes a,1 | head -n $n; echo up >&2; sleep 600; }`
		perl    = `perl -e 'print "a,1\n" for 1..shift; warn "up\n"; sleep 600' $n`
		stdio   = "PERL5OPT= " + perl // buffers as a program in C does
		silent  = `PERL5OPT= perl -e 'print "a,1\n" for 1..shift; mkdir "printed"; sleep 600' $n`
		toFile  = " >>outputs/metrics.csv"
		loop    = " | while read l; do echo $l" + toFile + "; done"
		stuck   = " | while read l; do sleep 600; echo $l" + toFile + "; done"
		printed = " & until [ -d printed ]; do sleep 0.2; done; "
		later   = printed + "sleep 2; echo up; wait"
		opens   = `perl -MIO::Handle -e 'open F, ">>outputs/metrics.csv"; `
		talks   = `PERL5OPT= perl -e 'print "a,1\n" for 1..shift; open S, ">/dev/null"; ` + // as a server writes to its sockets
			`for (1..6000) { syswrite S, "x"; select undef, undef, undef, 0.1; $_ == 60 and warn "up" }' $n`

		quietHang = `os.write(2, b"up"); time.sleep(600)`
		prints    = imports + "f = sys.stdout\n" + write + quietHang
	)
	python := func(text string) string { return "python3 -c '" + text + "' $n" }
	for i, program := range []struct {
		script   string
		action   Action
		grace    string
		lossy    bool
		few      bool // the samples fit into one buffer
		killsOwn bool // the program itself kills the writer
	}{
		{script: "exec " + python(plain+hang)},
		{script: "exec " + python(plain+hang), action: Kill},
		{script: python(plain+hang) + " & wait"},
		{script: python(plain+thread+hang) + "; sleep 600"},
		{script: python(imports + `f = open(m, "a")` + "\n" + pool + hang)},
		{script: python(imports + `f = pathlib.Path(m).open("a")` + "\n" + worker)},
		{script: python(imports+`f = open(m, "ab"); [f.write(b"a,1\n") for i in range(n)]; os._exit(0)`) + "; echo up; sleep 600"},
		{script: "yes a,1 | head -n $n" + toFile + "; " + python(imports+`f = open(m, "a"); `+hang), action: Kill}, // it has no samples
		{script: "exec " + python(large+hang)},
		{script: python(large+hang) + "; sleep 600"},
		{script: "exec " + python(large+thread+hang)},
		{script: python(large+hang) + " & wait", lossy: true}, // the shell makes Python ignore SIGINT
		{script: "exec " + python(large+hang), action: Kill, lossy: true},
		{script: python(imports + `f = open(m, "a", buffering=8192)` + "\n" + worker), lossy: true},
		{script: produce + ` | awk '{print}'` + toFile},
		{script: produce + ` | awk '{print}'` + toFile, action: Kill, lossy: true},
		{script: produce + ` | grep a | tee -a outputs/metrics.csv >/dev/null`},
		{script: produce + ` | grep a` + loop},
		{script: "exec" + toFile + "; " + produce},
		{script: perl + " | tee -a outputs/metrics.csv >/dev/null"},
		{script: perl + loop},
		{script: `PERL5OPT= perl -e '$| = 1; print "a,1\n" for 1..shift; warn "up\n"; sleep 600' $n | awk '{print}'` + toFile},
		{script: `echo b,1` + toFile + "; " + silent + toFile + later, lossy: true, few: true},
		{script: stdio + " | tee -a outputs/metrics.csv >/dev/null", lossy: true, few: true},
		{script: stdio + loop, lossy: true, few: true},
		{script: silent + " | tee -a outputs/metrics.csv >/dev/null" + later, lossy: true},
		{script: `PERL5OPT= perl -e 'warn "start"; sleep 2; print "a,1\n" for 1..shift; warn "up"; sleep 600' $n` + loop, lossy: true},
		{script: silent + " | grep a" + loop + later, lossy: true},
		{script: silent + toFile + printed + "sleep 4; kill $!; wait; echo up; sleep 600", lossy: true, few: true, killsOwn: true},
		{script: "trap 'kill $!; wait; exit 0' TERM; " + stdio + toFile + " & wait", lossy: true, few: true, killsOwn: true},
		{script: produce + ` | while read l; do [ $((i += 1)) -gt 1 ] || sleep 4; echo $l` + toFile + "; done"}, // it is behind its input
		{script: produce + stuck, grace: "1s", lossy: true},
		{script: produce + stuck, action: Kill, lossy: true},
		{script: strings.Replace(python(prints), "-c", "-I -c", 1) + toFile}, // it ignores the variables
		{script: strings.Replace(python(prints), "-c", "-BEc", 1) + " | tee -a outputs/metrics.csv >/dev/null", action: Kill, lossy: true},
		{script: python(imports+"f = io.TextIOWrapper(sys.stdout.buffer)\n"+write+quietHang) + toFile},
		{script: python(imports+`f = open("/dev/stdout", "w")`+"\n"+write+quietHang) + " | cat" + toFile, action: Kill},
		{script: python(imports+`f = io.TextIOWrapper(open(m, "ab"))`+"\n"+write+hang) + " & wait", lossy: true, few: true},
		{script: "exec " + python(imports+"import atexit; atexit.register(lambda: open(m, \"a\").write(n * \"a,1\\n\"))\n"+hang)},
		{script: python(imports+"f = open(m, \"a\"); f.write(\"b,1\\n\")\ntry: "+hang+"\nfinally: f.write(n * \"a,1\\n\")") + "; sleep 600"},
		{script: talks + " | awk '{print}'" + toFile, lossy: true, few: true},
		{script: talks + " | tee -a outputs/metrics.csv >/dev/null", lossy: true, few: true},
		{script: opens + `print F "name,value\n"; F->flush; print F "a,1\n" for 1..shift; warn "up"; sleep 600' $n`, lossy: true, few: true},
		{script: opens + `for (1..shift) { print F "a,1\n"; $_ % 41 or F->flush }; warn "up"; sleep 600' $n`, lossy: true, few: true},
		{script: opens + `for (1..shift) { print F "a,1\nb,1\nc,1\n"; F->flush }; warn "up"; sleep 600' $n`},
		{script: opens + `print F "a,1\n" for 1..shift; sleep 4; kill HUP => $$' $n; echo up; sleep 600`, lossy: true, few: true, killsOwn: true},
		{script: talks + " | { sleep 2; exec awk '{print}'; }" + toFile, lossy: true, few: true}, // awk reads its libraries late
	} {
		t.Run(fmt.Sprint(i), func(t *testing.T) {
			t.Parallel()
			n := 1 + rand.New(rand.NewPCG(uint64(i), 0)).IntN(3000)
			if program.few {
				n = 1 + n%1000
			}
			p := newPod(t)
			p.supervise(fmt.Sprintf("n=%d; echo result >trace.csv; %s", n, program.script), "--grace", cmp.Or(program.grace, "30s"))
			p.await(logPath, "up", 1)
			if program.action != "" {
				p.order(Control{Orders: []Order{{time.Now(), program.action}}})
				p.await(journalPath, `"order":1`, 1)
			}
			_, err := p.record("uid", "app.log=0")
			p.must(err)
			counted, reported := strings.Count(p.read(OutputDir+"/"+MetricsFile), "a,1\n"), strings.Contains(p.read(journalPath), "unflushed")
			complete := counted == n
			hiddenByKernel := program.killsOwn && !tellsExits(t) // the manual's limit for Linux before 6.15
			lostInSilence := !complete && !reported && !hiddenByKernel
			if lostInSilence || !program.lossy && (reported || !complete) {
				t.Errorf("%s: %d of %d samples are counted, and the journal is:\n%s", program.script, counted, n, p.read(journalPath))
			}
			if got := p.read(OutputDir + "/" + WrittenDir + "/app/trace.csv"); got != "result\n" {
				t.Errorf("the file of the working directory has %q", got)
			}
		})
	}
}

// The processes of a killed program exit while the supervisor looks at them.
func TestWriterThatExitsDuringASurveyIsJudgedByTheEarlierOne(t *testing.T) {
	t.Parallel()
	p := newPod(t)
	cmd := exec.CommandContext(t.Context(), "perl", "-e", `open F, ">>", shift; syswrite F, "a,1\n"; sleep 600`, p.outputPath(MetricsFile))
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	p.must(cmd.Start())
	s := supervisor{volumes: p.volumes, pid: cmd.Process.Pid, writers: map[process]*writer{}, proven: map[string]bool{}}
	testwait.Until(t, func() error {
		if all := s.holders(); len(all) != 1 || all[0].unproven {
			return fmt.Errorf("the holders are %+v", all)
		}
		return nil
	})
	v := s.survey()
	p.must(cmd.Process.Kill())
	_ = cmd.Wait()
	for _, h := range s.holdersIn(v) {
		s.noteEnd(h)
	}
	if s.noteEndedWriters(); s.losers != nil {
		t.Errorf("the journal is:\n%s", p.read(journalPath))
	}
}

func TestBufferOfAResultFileIsFlushedOrNamed(t *testing.T) {
	const (
		hang   = `print("up", flush=True); time.sleep(600)`
		server = `python3 -c 'import time; f = open("lat.csv", "w"); g = open("outputs/lat.csv", "w"); f.write("1"); g.write("2"); ` + hang + `'`
	)
	for name, program := range map[string]struct{ script, warning, files string }{
		"server":     {script: server, files: "12"},
		"background": {script: server + " & wait", warning: "had lat.csv open"},
		"pipeline":   {script: `PERL5OPT= perl -e 'print "1\n"; warn "up\n"; sleep 600' | tee log`, warning: "ended perl"},
		"handler": {
			script:  `echo b,1 >>outputs/metrics.csv; PERL5OPT= exec perl -e '$SIG{TERM} = sub {exit}; warn "up"; sleep 600' >>outputs/metrics.csv`,
			warning: "wrote nothing at its end",
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			p := newPod(t)
			p.supervise(program.script)
			p.await(logPath, "up", 1)
			_, err := p.record("uid", "app.log=0")
			p.must(err)
			journal := p.read(journalPath)
			if !strings.Contains(journal, program.warning) || strings.Contains(journal, "unflushed") {
				t.Errorf("the journal is:\n%s", journal)
			}
			if program.files == "" {
				return
			}
			got := p.read(OutputDir+"/"+WrittenDir+"/app/lat.csv") + p.read(OutputDir+"/lat.csv")
			if got != program.files || strings.Contains(journal, "lat.csv") {
				t.Errorf("the files have %q, and the journal is:\n%s", got, journal)
			}
		})
	}
}

func TestPythonKeepsItsPathItsSiteCustomizeAndTheWaysOfOpen(t *testing.T) {
	t.Parallel()
	p := newPod(t)
	p.write("sitecustomize.py", "import sys; sys.customized = True")
	cmd := p.command("supervise", "app", "--finishes", "--", "python3", "-c", `import io, pickle, sys
class Reader: opener = open
assert sys.customized and not [entry for entry in sys.path if entry.endswith("planet-run")], sys.path
assert Reader().opener("sitecustomize.py").read() and pickle.loads(pickle.dumps(open)) is open is io.open
assert not open("other.csv", "w").line_buffering and open("outputs/metrics.csv", mode="a").line_buffering`)
	cmd.Env = append(cmd.Env, "PYTHONPATH="+string(p.volumes))
	if err := cmd.Run(); err != nil {
		t.Errorf("%v: %s", err, p.read(logPath))
	}
}

func TestWriterThatOutlivesItsJobIsNamed(t *testing.T) {
	t.Parallel()
	p := newPod(t)
	p.supervise("{ echo a,1; sleep 600; } | cat >>outputs/metrics.csv & until [ -s outputs/metrics.csv ]; do sleep 0.1; done", "--finishes")
	p.await(journalPath, "was cut off; wait for it", 1)
}

func TestWrittenFileBeyondTheLimitIsNamed(t *testing.T) {
	t.Parallel()
	p := newPod(t)
	p.supervise("mkdir d; echo 1 >d/small; truncate -s 33M large", "--finishes")
	p.await(journalPath, `"exit":0`, 1)
	_, err := os.Stat(p.outputPath(WrittenDir + "/app/large"))
	if p.read(OutputDir+"/"+WrittenDir+"/app/d/small") != "1\n" || err == nil || !strings.Contains(p.read(journalPath), "collected: large;") {
		t.Errorf("the journal is %s", p.read(journalPath))
	}
}

func TestStallOfTheProgramOrOfItsSupervisorIsJournaled(t *testing.T) {
	t.Parallel()
	p := newPod(t)
	p.supervise("kill -STOP $$")
	p.await(journalPath, `"stalled":1000000000}`, 1)

	p = newPod(t)
	supervisor := p.supervise(server).Process
	p.await(logPath, "up", 1)
	p.must(supervisor.Signal(syscall.SIGSTOP))
	time.Sleep(2 * (interval + maxGap)) // the stall itself
	p.must(supervisor.Signal(syscall.SIGCONT))
	p.await(journalPath, `"stalled"`, 1)
}

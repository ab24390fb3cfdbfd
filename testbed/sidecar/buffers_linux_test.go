package sidecar

import (
	"fmt"
	"math/rand/v2"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"
)

// Each program produces $n samples, prints "up", and hangs. A program that is not lossy must deliver all samples.
func TestEachSampleOfADrawnProgramIsCountedOrReportedAsLost(t *testing.T) {
	const (
		python = `import sys, threading, time
f = open("outputs/metrics.csv", "a")
for i in range(int(sys.argv[1])): f.write("a,1\n")
`
		hang    = `print("up", flush=True); time.sleep(600)`
		produce = `{ yes a,1 | head -n $n; echo up >&2; sleep 600; }`
	)
	for i, program := range []struct {
		script string
		action Action
		lossy  bool
	}{
		{script: `exec python3 -c '` + python + hang + `' $n`},
		{script: `python3 -c '` + python + hang + `' $n; sleep 600`},
		{script: `exec python3 -c '` + python + `threading.Thread(target=time.sleep, args=(600,)).start(); ` + hang + `' $n`},
		{script: produce + ` | awk '{print}' >>outputs/metrics.csv`},
		{script: produce + ` | grep a | tee -a outputs/metrics.csv >/dev/null`},
		{script: produce + ` | grep a | while read l; do echo $l >>outputs/metrics.csv; done`},
		{script: `exec >>outputs/metrics.csv; ` + produce},
		{script: `python3 -c '` + python + hang + `' $n & wait`, lossy: true}, // the shell makes Python ignore SIGINT
		{script: `exec python3 -c '` + python + hang + `' $n`, action: Kill, lossy: true},
		{script: produce + ` | awk '{print}' >>outputs/metrics.csv`, action: Kill, lossy: true},
	} {
		t.Run(fmt.Sprint(i), func(t *testing.T) {
			t.Parallel()
			n := 1 + rand.New(rand.NewPCG(uint64(i), 0)).IntN(3000)
			p := newPod(t)
			p.write(OutputDir+"/"+MetricsFile, "")
			p.supervise(fmt.Sprintf("n=%d; echo result >trace.csv; %s", n, program.script))
			p.await(logPath, "up", 1)
			if program.action != "" {
				p.order(Control{Orders: []Order{{time.Now(), program.action}}})
				p.await(journalPath, `"order":1`, 1)
			}
			_, err := p.record("uid", "app.log=0")
			p.must(err)
			counted, reported := strings.Count(p.read(OutputDir+"/"+MetricsFile), "a,1\n"), strings.Contains(p.read(journalPath), "unflushed")
			if complete := counted == n; !complete && !reported || !program.lossy && (reported || !complete) {
				t.Errorf("%s: %d of %d samples are counted, and the journal is:\n%s", program.script, counted, n, p.read(journalPath))
			}
			if got := p.read(OutputDir + "/" + WrittenDir + "/app/trace.csv"); got != "result\n" {
				t.Errorf("the file of the working directory has %q", got)
			}
		})
	}
}

func TestBufferOfAResultFileIsFlushedOrNamed(t *testing.T) {
	const (
		hang   = `print("up", flush=True); time.sleep(600)`
		worker = `python3 -c 'import multiprocessing, time
f = open("outputs/metrics.csv", "a")
def work(): f.write("a,1\n" * 1024); f.flush(); f.write("a,9\n"); ` + hang + `
p = multiprocessing.get_context("fork").Process(target=work); p.start(); p.join()'`
		server = `python3 -c 'import time; f = open("lat.csv", "w"); g = open("outputs/lat.csv", "w"); f.write("1"); g.write("2"); ` + hang + `'`
	)
	for name, program := range map[string]struct{ script, warning, files string }{
		"worker":     {script: worker, warning: "a forked worker had metrics.csv open"},
		"server":     {script: server, files: "12"},
		"background": {script: server + " & wait", warning: "had lat.csv open"},
		"first":      {script: `perl -e 'print "a,1\n"; warn "up\n"; sleep 600' | tee -a outputs/metrics.csv`, warning: "ended perl"},
		"empty":      {script: `exec 3>>outputs/metrics.csv; echo up; sleep 600`, warning: "metrics.csv is empty"},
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

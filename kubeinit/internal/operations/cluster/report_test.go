package cluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/facts"
	"github.com/planetmesh/planetmesh/kubeinit/internal/output/report"
	"github.com/planetmesh/planetmesh/kubeinit/internal/output/ui"
)

// showReport renders the report of a run, and returns the exit code and the outputs that the command would have.
func (s *site) showReport(number int) (code int, stdout, stderr string) {
	s.t.Helper()
	var out, problem bytes.Buffer
	err := Report(s.t.Context(), s.console(&problem), s.file, number, func(all *report.File, run *report.Run) error { return report.Render(&out, all, run) })
	if err != nil {
		cli.Print(&problem, err)
	}
	return cli.ExitCode(err), out.String(), problem.String()
}

// build returns a build with measurements and decisions.
func (s *site) build() *build {
	b := &build{session: &session{file: s.file, inv: s.inv, hosts: s.hosts}, decisions: s.decide()}
	for i, h := range s.inv.Hosts {
		b.report.Hosts = append(b.report.Hosts, preflight.HostReport{Name: h.Name, Site: h.Site, Facts: &facts.Facts{
			OS: "Debian 13\x1b[2J", Kernel: "6.12.48", Versions: map[string]string{"kubelet": "1.36.2", "containerd": "2.1.4"},
		}})
		for j, other := range s.inv.Hosts {
			if i != j {
				b.report.Pairs = append(b.report.Pairs, preflight.Pair{
					From: h.Name, To: other.Name, Sent: 200, Received: 199, Answered: 199, MTU: 1420,
					RTT: &preflight.RTT{P50: 2 * time.Millisecond, P99: 3 * time.Millisecond}, Offset: new(time.Duration),
				})
			}
		}
	}
	return b
}

// secret looks like a token of kubeadm.
const secret = "abcdef.0123456789abcdef"

// result is what an executor returns of a run in which n1 may fail.
func result(fails bool) phase.Result {
	r := phase.Result{Began: time.Now(), Duration: 30 * time.Second}
	step := func(p phase.Name, host string, state phase.State, after, took time.Duration) {
		r.Steps = append(r.Steps, phase.StepResult{
			ID: string(p) + "/" + host + "/x", Phase: p, Host: host, State: state, Changes: []phase.Change{{What: "this"}, {What: "that"}},
			Began: r.Began.Add(after * time.Second), Duration: took * time.Second,
		})
	}
	step(phase.Prepare, "m1", phase.StateDone, 0, 2)
	step(phase.Prepare, "n1", phase.StateDone, 0, 3)
	step(phase.Init, "m1", phase.StateDone, 2, 10)
	state := phase.StateDone
	if fails {
		state = phase.StateFailed
		r.Failures = []phase.Failure{{
			Step: "join/n1/x", Host: "n1", Error: "kubeadm join\nsays: " + secret, Command: "kubeadm join --token " + secret, Code: 7,
			Tail: []string{secret}, Hint: "look at \x1b[31m it", Undone: []string{"join/n1/x"},
		}}
	}
	step(phase.Join, "n1", state, 12, 5)
	r.Phases = []phase.Timing{{Phase: phase.Prepare, Duration: 3 * time.Second}, {Phase: phase.Init, Duration: 10 * time.Second}, {Phase: phase.Join, Duration: 5 * time.Second}}
	return r
}

// saveReport saves the report of a run, and returns the output.
func (s *site) saveReport(ctx context.Context, b *build, o runOutcome) string {
	s.t.Helper()
	var out bytes.Buffer
	view := ui.New(&out, ui.Options{})
	defer view.Close()
	b.view, b.warn = view, view.Warn
	b.watch = &stopwatch{began: time.Now().Add(-time.Hour), laps: []report.Phase{
		{Name: "connect", Took: 400 * time.Millisecond}, {Name: "decide", Took: 90 * time.Millisecond}, {Name: "matrix", Took: 12 * time.Second},
	}}
	b.saveReport(ctx, o)()
	return out.String()
}

func TestReportIsKeptOnControlPlanesAndShownFromAny(t *testing.T) {
	s := newSite(t, "1.36")
	s.write(journal.File, "", "m1", "m2", "n1") // m3 was not touched yet
	b := s.build()
	out := s.saveReport(t.Context(), b, runOutcome{result: result(true), err: errors.New("n1 failed")})
	for _, want := range []string{"run 1 of planet, Kubernetes 1.36.2: failed, 6 changes; the inventory has 4 hosts", "on m1, m2", "connect 400ms, matrix 12s, decide 90ms, prepare 3s, init 10s, join 5s; in total 1h0m", "path MTU 1420"} {
		if !strings.Contains(out, want) {
			t.Errorf("no %q in\n%s", want, out)
		}
	}
	if strings.Contains(out, "reset") {
		t.Errorf("the summary suggests a reset, which would destroy more than this run has made:\n%s", out)
	}
	b.hasStoredDecisions = true
	quiet := result(false)
	for i := range quiet.Steps {
		quiet.Steps[i].State, quiet.Steps[i].Changes = phase.StateUnchanged, nil
	}
	if out := s.saveReport(t.Context(), b, runOutcome{result: quiet}); !strings.Contains(out, "run 2 of planet, Kubernetes 1.36.2: done, 0 changes; the inventory has 4 hosts") {
		t.Errorf("of a run that changes nothing:\n%s", out)
	}
	for name, want := range map[string]bool{"m1": true, "m2": true, "m3": false, "n1": false} {
		info, err := s.fakes[name].Stat(t.Context(), reportFile)
		if got := err == nil && info.Mode == 0o600; got != want || err != nil && !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("%s: %v, %v", name, info.Mode, err)
		}
	}
	if text := s.fakes["m1"].Files()[reportFile]; strings.Contains(text, secret) || strings.Contains(text, "0123456789abcdef") {
		t.Errorf("a secret is kept: %s", text)
	}

	// One control plane is enough.
	_ = s.fakes["m1"].Close()
	code, out, problem := s.showReport(1)
	if code != cli.ExitDone || !strings.Contains(problem, "warning: report of m1: ") {
		t.Errorf("exit code %d, %s", code, problem)
	}
	for _, want := range []string{
		"run 1 of planet: failed after ", "who         " + userAtHost(),
		"PHASE    TOOK\nconnect  400ms\nmatrix   12s\ndecide   90ms\nprepare  3s\ninit     10s\njoin     5s\nwhole    1h0m",
		"m1    a     control-plane  12s   12s     4        1.36.2      2.1.4       6.12.48  Debian 13·[2J\n", "n1    a     worker         17s   8s      2 ",
		"DECISION        IN THIS RUN\nfirst host      m1\n", "round trip, ms, median/99 %: 2.0/3.0 everywhere", "packets lost, %: 0.5 everywhere",
		"path MTU, bytes: 1420 everywhere", "clock of the column ahead of that of the row, ms: 0 everywhere",
		"failed: join/n1/x on n1\n    error: kubeadm join says: (secret)\n    command: kubeadm join --token (secret)\n    exit status: 7\n    rolled back: join/n1/x\n    hint: look at ·[31m it\n",
		"kubeinit reset -f " + s.file + " n1\n", "everything  kubeinit reset -f " + s.file + " --yes\n", "\nRUN  WHEN ", "\n2    ", "\n1    ",
	} {
		if !strings.Contains(out, want) {
			t.Errorf("no %q in\n%s", want, out)
		}
	}
	if code, out, _ := s.showReport(0); code != cli.ExitDone || !strings.HasPrefix(out, "run 2 of planet: done after ") || !strings.Contains(out, "BEFORE THIS RUN") {
		t.Errorf("the last run: exit code %d\n%s", code, out)
	}
	if err := Report(t.Context(), s.console(io.Discard), s.file, 0, func(_ *report.File, run *report.Run) error {
		if run.Number != 2 || len(run.Pairs) != 12 || run.Changes != 0 || run.Result != report.Done {
			t.Errorf("the last run is %+v", run)
		}
		return nil
	}); err != nil {
		t.Error(err)
	}
	if code, _, problem := s.showReport(3); code != cli.ExitFailed || !strings.Contains(problem, "run 3 is not kept; the last one is 2") {
		t.Errorf("run 3: exit code %d, %s", code, problem)
	}
}

func TestReportSaysWhyThereIsNone(t *testing.T) {
	s := newSite(t, "1.36")
	if code, _, problem := s.showReport(0); code != cli.ExitFailed || !strings.Contains(problem, "no control plane has a report") || !strings.Contains(problem, "hint: kubeinit apply") {
		t.Errorf("exit code %d, %s", code, problem)
	}
	for _, f := range s.fakes {
		f.Break(func(string, string) error { return host.ErrLost })
	}
	if code, _, problem := s.showReport(0); code != cli.ExitFailed || strings.Count(problem, "connection lost") != 3 {
		t.Errorf("exit code %d, %s", code, problem)
	}
}

func TestMalformedReportIsRejected(t *testing.T) {
	s := newSite(t, "1.36")
	s.write(journal.File, "", "m1", "m2", "m3")
	s.saveReport(t.Context(), s.build(), runOutcome{result: result(false)})
	s.write(reportFile, `{"format":1,"runs":[{"number":7,"result":"\u001b[2J","began":"2026-11-02T09:30:00Z"}]}`, "m1")
	s.write(reportFile, `{"format":1,"runs":[`+strings.Repeat("[", 100_000), "m3")
	code, out, problem := s.showReport(0)
	if code != cli.ExitDone || !strings.HasPrefix(out, "run 1 of planet: done") || strings.Contains(out+problem, "\x1b") {
		t.Errorf("exit code %d, %q\n%s", code, problem, out)
	}
	for _, name := range []string{"m1", "m3"} {
		if !strings.Contains(problem, "warning: report of "+name) {
			t.Errorf("nothing about %s: %s", name, problem)
		}
	}
	// The next run replaces them.
	if out := s.saveReport(t.Context(), s.build(), runOutcome{result: result(false)}); !strings.Contains(out, "report of m1") || !strings.Contains(out, "it is replaced") || !strings.Contains(out, "run 2 of planet") {
		t.Errorf("the next run:\n%s", out)
	}
	if _, _, problem := s.showReport(0); problem != "" {
		t.Errorf("and then: %s", problem)
	}
}

func TestReportOfALaterKubeinitIsLeftAlone(t *testing.T) {
	s := newSite(t, "1.36")
	s.write(journal.File, "", "m1", "m2")
	const later = `{"format":2,"times":{}}`
	s.write(reportFile, later, "m2")
	out := s.saveReport(t.Context(), s.build(), runOutcome{result: result(false)})
	if !strings.Contains(out, "it is left as it is") || s.fakes["m2"].Files()[reportFile] != later || !strings.Contains(s.fakes["m1"].Files()[reportFile], `"number":1`) {
		t.Errorf("got %s\n%v", out, s.fakes["m2"].Files())
	}
}

func TestRunThatIsEndedLeavesAReport(t *testing.T) {
	s := newSite(t, "1.36")
	s.write(journal.File, "", "m1")
	ctx, cancel := context.WithCancelCause(t.Context())
	cancel(errors.New("interrupt"))
	out := s.saveReport(ctx, s.build(), runOutcome{result: result(false), err: errors.New("interrupt")})
	if !strings.Contains(out, "interrupted, 8 changes") || !strings.Contains(s.fakes["m1"].Files()[reportFile], `"result":"interrupted"`) {
		t.Errorf("got %s", out)
	}
	// The new holder of the lock now owns the file.
	ctx, cancel = context.WithCancelCause(t.Context())
	cancel(phase.ErrLockLost)
	before := s.fakes["m1"].Files()[reportFile]
	if out := s.saveReport(ctx, s.build(), runOutcome{result: result(false), err: phase.ErrLockLost}); !strings.Contains(out, "the report was not saved") || s.fakes["m1"].Files()[reportFile] != before {
		t.Errorf("without the lock: %s", out)
	}
	// Nothing began.
	if out := s.saveReport(t.Context(), s.build(), runOutcome{err: errors.New("no")}); out != "" {
		t.Errorf("of nothing: %s", out)
	}
}

func TestReportThatCannotBeKeptIsAWarning(t *testing.T) {
	s := newSite(t, "1.36")
	s.write(journal.File, "", "m1", "m2")
	s.fakes["m1"].Break(func(op, what string) error {
		if op == "write" && what == reportFile {
			return errors.New("no space left on device")
		}
		return nil
	})
	out := s.saveReport(t.Context(), s.build(), runOutcome{result: result(false)})
	if !strings.Contains(out, "warning: save report: m1: ") || !strings.Contains(out, "# kept on m2\n") {
		t.Errorf("got %s", out)
	}
}

func TestPhasesOutsideOfStepsAreTimed(t *testing.T) {
	w := newStopwatch()
	for _, name := range []phase.Name{phase.Connect, phase.Decide, phase.Matrix, phase.Decide, "plan"} {
		w.last = w.last.Add(-time.Minute) // as if it had taken that long
		w.lap(name)
	}
	var names []string
	for _, p := range w.phases(&phase.Result{Phases: []phase.Timing{{Phase: phase.Decide, Duration: time.Minute}, {Phase: phase.Join}, {Phase: phase.Prepare}, {Phase: phase.Verify}}}) {
		names = append(names, fmt.Sprint(p.Name, " ", int(p.Took.Minutes())))
	}
	if diff := cmp.Diff([]string{"connect 1", "matrix 1", "decide 3", "plan 1", "prepare 0", "join 0", "prove 0"}, names); diff != "" {
		t.Errorf("-want +got:\n%s", diff)
	}
	(*stopwatch)(nil).lap(phase.Connect) // a nil stopwatch does nothing
}

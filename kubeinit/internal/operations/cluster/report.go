package cluster

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/version"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/facts"
	"github.com/planetmesh/planetmesh/kubeinit/internal/output/report"
	"github.com/planetmesh/planetmesh/kubeinit/internal/output/ui"
)

// A report describes one run: who started it, what it changed, how long it took and what failed. Every control plane stores
// the reports of the recent runs in one file. A control plane may have missed a run, so each reader merges the files of all
// control planes. report.New makes a string safe to print on a terminal.

// Report reads the reports that the control planes store, and passes to show all reports and the run with the given number.
// The number 0 means the last run.
func Report(ctx context.Context, c Console, inventoryFile string, number int, show func(*report.File, *report.Run) error) (err error) {
	inv, err := ReadInventory(inventoryFile)
	if err != nil {
		return err
	}
	hosts, closeAll, err := c.Connect(inv)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, closeAll()) }()
	host.Login(ctx, slices.Values(controlPlanes(inv, hosts)))
	stored, errs := readReports(ctx, controlPlanes(inv, hosts))
	file := report.Merge(stored...)
	run := file.Last()
	if run == nil {
		return noReport(inventoryFile, errs)
	}
	for _, err := range errs {
		if err != nil {
			c.Warn(string(report.New(err.Error())))
		}
	}
	if number > 0 {
		if run = file.Run(number); run == nil {
			return fmt.Errorf("run %d is not kept; the last one is %d, and %d are kept", number, file.Last().Number, len(file.Runs))
		}
	}
	return show(file, run)
}

// noReport returns the error that says why there is no report. errs has the read errors of the control planes.
func noReport(file string, errs []error) error {
	if err := errors.Join(errs...); err != nil {
		return err
	}
	return cli.Hint(errors.New("no control plane has a report: no apply has changed one yet"), "kubeinit apply -f "+file)
}

// reportFile is the file in which each control plane stores the reports of the runs. A reset removes this file when it
// removes journal.Dir.
const reportFile = journal.Dir + "/report.json"

// These timeouts bound the saving of a report and the reading of a report from one control plane.
const (
	reportWait = 30 * time.Second
	readWait   = 20 * time.Second
)

// readReports reads the report file of each host. Both results have one entry for each host, in the order of hosts.
// A host that has never had a report has a nil file and a nil error.
func readReports(ctx context.Context, hosts []host.Host) ([]*report.File, []error) {
	ctx, cancel := context.WithTimeout(ctx, readWait)
	defer cancel()
	files, errs := make([]*report.File, len(hosts)), make([]error, len(hosts))
	var wg sync.WaitGroup
	for i, h := range hosts {
		wg.Go(func() {
			text, err := h.ReadFile(ctx, reportFile)
			if errors.Is(err, fs.ErrNotExist) {
				return
			}
			if err == nil {
				files[i], err = report.Decode(text)
			}
			if err != nil {
				errs[i] = fmt.Errorf("report of %s: %w", h.Name(), err)
			}
		})
	}
	wg.Wait()
	return files, errs
}

// runOutcome is what phase.Executor.Apply has returned for a run.
type runOutcome struct {
	result phase.Result
	err    error
}

// finish saves the report of a run, and shows the result and the report.
func (b *build) finish(ctx context.Context, o runOutcome) {
	show := b.saveReport(ctx, o)
	b.view.Result(o.result)
	show()
}

// saveReport stores the report of a run on the control planes, and returns a function that shows the report. Errors
// are only warnings, because they do not affect the cluster.
func (b *build) saveReport(ctx context.Context, o runOutcome) (show func()) {
	if o.result.Began.IsZero() { // the steps never started, so there is nothing to report
		return func() {}
	}
	began := time.Now()
	lockLost := errors.Is(context.Cause(ctx), phase.ErrLockLost)
	run := b.runReport(ctx, o)
	// The report of an interrupted run is saved too.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), reportWait)
	defer cancel()
	var names []string
	if lockLost { // another run may be writing the report files
		b.warn("the report was not saved: " + phase.ErrLockLost.Error())
	} else {
		b.refreshVersions(ctx, &run)
		names = appendReport(ctx, controlPlanes(b.inv, b.hosts), &run, b.warn)
	}
	text := report.Summary(&run)
	if len(names) > 0 {
		where := "on " + strings.Join(names, ", ")
		b.view.Event(phase.Event{Time: time.Now(), Phase: phase.Report, Kind: phase.PhaseDone, Text: where, Duration: time.Since(began)})
		text += fmt.Sprintf("  more:  kubeinit report -f %s   # kept %s\n", host.Quote(path.Clean(b.file)), where)
	}
	return func() { b.view.Report(text, &run) }
}

// appendReport adds a run to the reports on the control planes, and returns the names of the hosts that stored the
// run. It skips hosts without a journal, which kubeinit has not changed.
func appendReport(ctx context.Context, controlPlanes []host.Host, run *report.Run, warn func(string)) []string {
	ours := slices.DeleteFunc(slices.Clone(controlPlanes), func(h host.Host) bool {
		_, err := h.Stat(ctx, journal.File)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			warn(err.Error())
		}
		return err != nil
	})
	files, errs := readReports(ctx, ours)
	all := report.Merge(files...)
	all.Add(*run)
	*run = *all.Last() // the stored run has its number
	text, err := all.Encode()
	if err != nil {
		warn(err.Error())
		return nil
	}
	// errs holds the read errors so far. Each write replaces the read error of its host by its own result.
	var wg sync.WaitGroup
	for i, h := range ours {
		switch {
		case errors.Is(errs[i], report.ErrNewer): // a newer kubeinit has written the file
			warn(errs[i].Error() + ": it is left as it is")
			continue
		case errs[i] != nil:
			warn(errs[i].Error() + ": it is replaced")
		}
		wg.Go(func() { errs[i] = h.WriteFile(ctx, reportFile, text, 0o600) })
	}
	wg.Wait()
	var names []string
	for i, h := range ours {
		if errs[i] == nil {
			names = append(names, h.Name())
		} else if !errors.Is(errs[i], report.ErrNewer) {
			warn("save report: " + errs[i].Error())
		}
	}
	return names
}

// runReport builds the report of a run. The report holds no secrets.
func (b *build) runReport(ctx context.Context, o runOutcome) report.Run {
	r := ui.Masked(o.result) // a copy with kubeadm's secrets masked
	run := report.Run{
		Cluster: report.New(b.inv.Cluster.Name), Began: b.watch.began.UTC().Round(0), Took: time.Since(b.watch.began),
		Who: report.New(userAtHost()), Kubeinit: report.New(version.String()), Result: report.Done,
		Kubernetes: report.New(b.decisions.Versions.Kubernetes), Phases: b.watch.phases(&r),
		Decisions: b.reportDecisions(), Pairs: reportPairs(&b.report),
	}
	switch {
	case ctx.Err() != nil:
		run.Result = report.Interrupted
	case o.err != nil:
		run.Result = report.Failed
	}
	// run.Undo lists the commands that roll the installation back: one for each host, and a last one for the whole cluster.
	reset := "kubeinit reset -f " + host.Quote(path.Clean(b.file))
	for _, h := range b.inv.Hosts {
		x := b.hostReport(&h, &r)
		run.Hosts = append(run.Hosts, x)
		run.Changes += x.Changes
		run.Undo = append(run.Undo, report.Undo{Host: x.Name, Command: report.New(reset + " " + h.Name)})
	}
	run.Undo = append(run.Undo, report.Undo{Command: report.New(reset + " --yes")})
	for _, f := range r.Failures {
		run.Failures = append(run.Failures, report.Failure{
			Step: report.New(f.Step), Host: report.New(f.Host), Error: report.New(f.Error), Command: report.New(f.Command), Code: f.Code,
			Hint: report.New(f.Hint), Undone: report.News(f.Undone), NotUndone: report.News(f.NotUndone),
		})
	}
	return run
}

// hostReport returns one host's part of the report: its versions, its number of changes, and its times. Worked is the sum
// of the durations of its steps, and Took the time from the start of the first step to the end of the last step.
func (b *build) hostReport(h *inventory.Host, r *phase.Result) report.Host {
	x := report.Host{Name: report.New(h.Name), Site: report.New(h.Site), Roles: report.News(h.Roles)}
	if seen := b.report.Host(h.Name); seen != nil && seen.Facts != nil {
		setVersions(&x, seen.Facts, h.IsNode())
	}
	var first, last time.Time
	for _, s := range r.Steps {
		if s.Host != h.Name || s.Began.IsZero() {
			continue
		}
		if first.IsZero() || s.Began.Before(first) {
			first = s.Began
		}
		if end := s.Began.Add(s.Duration); end.After(last) {
			last = end
		}
		x.Worked += s.Duration
		if s.State == phase.StateDone {
			x.Changes += len(s.Changes)
		}
	}
	x.Took = last.Sub(first)
	return x
}

// setVersions copies the versions of the kernel and the OS from f to x. For a node, it adds those of kubelet and containerd.
func setVersions(x *report.Host, f *facts.Facts, node bool) {
	x.Kernel, x.OS = report.New(f.Kernel), report.New(f.OS)
	if node {
		x.Kubernetes, x.Containerd = report.New(f.Versions["kubelet"]), report.New(f.Versions["containerd"])
	}
}

// refreshVersions reads the versions again from the nodes on which the run has installed or upgraded programs.
func (b *build) refreshVersions(ctx context.Context, run *report.Run) {
	var wg sync.WaitGroup
	for i := range run.Hosts {
		x := &run.Hosts[i]
		h := b.inv.Host(string(x.Name))
		if h == nil || !h.IsNode() || b.skipped[h.Name] {
			continue
		}
		wasInstalled := x.Kubernetes != "" && x.Containerd != ""
		if wasInstalled && !b.isUpgrade {
			continue
		}
		wg.Go(func() {
			if gathered, _ := facts.Gather(ctx, b.hosts[h.Name]); gathered != nil { // unknown versions stay empty
				const isNode = true
				setVersions(x, gathered, isNode)
			}
		})
	}
	wg.Wait()
}

// reportDecisions converts the decisions for the report.
func (b *build) reportDecisions() report.Decisions {
	d := &b.decisions
	out := report.Decisions{
		Kept: b.hasStoredDecisions, First: report.New(d.First), Leader: report.New(d.Leader),
		Heartbeat: d.EtcdHeartbeat, Election: d.EtcdElection, RTT: d.RTT, MTU: d.MTU,
		Endpoint: report.New(d.Endpoint.String()), ServiceSubnet: report.New(d.ServiceSubnet.String()), PodSupernet: report.New(d.PodSupernet.String()),
	}
	for _, s := range b.inv.Sites {
		if p, ok := d.PodBlocks[s.Name]; ok {
			out.Blocks = append(out.Blocks, report.Range{Name: report.New(s.Name), Prefix: report.New(p.String())})
		}
	}
	for _, h := range b.inv.Nodes() {
		if p, ok := d.NodeRanges[h.Name]; ok {
			out.Nodes = append(out.Nodes, report.Range{Name: report.New(h.Name), Prefix: report.New(p.String())})
		}
	}
	return out
}

// reportPairs converts the network measurements for the report.
func reportPairs(r *preflight.Report) []report.Pair {
	out := make([]report.Pair, 0, len(r.Pairs))
	for _, p := range r.Pairs {
		x := report.Pair{From: report.New(p.From), To: report.New(p.To), Sent: p.Sent, Received: p.Received, MTU: p.MTU, Offset: p.Offset}
		if p.RTT != nil {
			x.P50, x.P99 = p.RTT.P50, p.RTT.P99
		}
		out = append(out, x)
	}
	return out
}

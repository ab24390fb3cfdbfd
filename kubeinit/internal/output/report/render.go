package report

import (
	"fmt"
	"io"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/text/textfmt"
)

// Render writes one run of a file as text: result, times, versions, decisions, the matrix, failures, the rollback
// commands, and the other stored runs. It returns the error of w.
func Render(w io.Writer, f *File, r *Run) error {
	var b strings.Builder
	fmt.Fprintf(&b, "run %d of %s: %s after %s, %s\n\n", r.Number, r.Cluster, r.Result, cli.Took(r.Took), textfmt.Count(r.Changes, "change"))
	table(&b, false, []string{"when", when(r.Began)}, []string{"who", string(r.Who)}, []string{"kubeinit", string(r.Kubeinit)}, []string{"Kubernetes", string(r.Kubernetes)})
	r.writePhases(&b)
	r.writeHosts(&b)
	r.writeDecisions(&b)
	r.writeMatrix(&b)
	r.writeFailures(&b)
	r.writeUndo(&b)
	f.writeRuns(&b)
	_, err := io.WriteString(w, b.String())
	return err
}

// Summary describes a run in a few lines, which kubeinit apply prints when it ends.
func Summary(r *Run) string {
	var b strings.Builder
	fmt.Fprintf(&b, "run %d of %s, Kubernetes %s: %s, %s; the inventory has %s\n", r.Number, r.Cluster, dash(r.Kubernetes), r.Result, textfmt.Count(r.Changes, "change"), textfmt.Count(len(r.Hosts), "host"))
	var parts []string
	for _, p := range r.Phases {
		parts = append(parts, string(p.Name)+" "+cli.Took(p.Took))
	}
	fmt.Fprintf(&b, "  times: %s; in total %s\n", strings.Join(parts, ", "), cli.Took(r.Took))
	if m := r.pathSummary(); m != "" {
		fmt.Fprintf(&b, "  paths: %s\n", m)
	}
	return b.String()
}

// table writes rows with aligned columns, followed by an empty line. With heading, the first row is in upper case.
func table(b *strings.Builder, heading bool, rows ...[]string) {
	w := tabwriter.NewWriter(b, 0, 8, 2, ' ', 0)
	for i, row := range rows {
		line := strings.Join(row, "\t")
		if heading && i == 0 {
			line = strings.ToUpper(line)
		}
		fmt.Fprintln(w, line)
	}
	_ = w.Flush() // Writing to a strings.Builder cannot fail.
	b.WriteString("\n")
}

func (r *Run) writePhases(b *strings.Builder) {
	rows := [][]string{{"phase", "took"}}
	for _, p := range r.Phases {
		rows = append(rows, []string{string(p.Name), cli.Took(p.Took)})
	}
	table(b, true, append(rows, []string{"whole", cli.Took(r.Took)})...)
}

func (r *Run) writeHosts(b *strings.Builder) {
	rows := [][]string{{"host", "site", "roles", "took", "worked", "changes", "Kubernetes", "containerd", "kernel", "OS"}}
	for _, h := range r.Hosts {
		var roles []string
		for _, role := range h.Roles {
			roles = append(roles, string(role))
		}
		rows = append(rows, []string{
			string(h.Name), string(h.Site), strings.Join(roles, ","), cli.Took(h.Took), cli.Took(h.Worked), fmt.Sprint(h.Changes),
			dash(h.Kubernetes), dash(h.Containerd), dash(h.Kernel), dash(h.OS),
		})
	}
	table(b, true, rows...)
}

// writeDecisions writes the parameters with which the cluster is built. The heading says when they were chosen.
func (r *Run) writeDecisions(b *strings.Builder) {
	d := &r.Decisions
	made := "in this run"
	if d.Kept {
		made = "before this run"
	}
	rows := [][]string{
		{"decision", made},
		{"first host", string(d.First)},
		{"etcd leader", string(d.Leader)},
		{"etcd timers", fmt.Sprintf("heartbeat %s, election %s", d.Heartbeat, d.Election)},
		{"round trip", textfmt.Milliseconds(d.RTT, 1) + " ms"},
		{"pod MTU", fmt.Sprint(d.MTU)},
		{"endpoint", string(d.Endpoint)},
		{"services", string(d.ServiceSubnet)},
		{"pods", string(d.PodSupernet)},
	}
	for _, x := range d.Blocks {
		rows = append(rows, []string{"pods of site " + string(x.Name), string(x.Prefix)})
	}
	for _, x := range d.Nodes {
		rows = append(rows, []string{"pods of " + string(x.Name), string(x.Prefix)})
	}
	table(b, true, rows...)
}

// writeFailures writes each failed step with its error, and what the rollback after the failure did and did not undo.
func (r *Run) writeFailures(b *strings.Builder) {
	for _, f := range r.Failures {
		fmt.Fprintf(b, "failed: %s on %s\n    error: %s\n", f.Step, f.Host, f.Error)
		if f.Command != "" {
			fmt.Fprintf(b, "    command: %s\n    exit status: %d\n", f.Command, f.Code)
		}
		switch {
		case len(f.Undone) > 0:
			fmt.Fprintf(b, "    rolled back: %s\n", join(f.Undone))
		case len(f.NotUndone) == 0:
			b.WriteString("    rolled back: nothing\n")
		}
		for _, n := range f.NotUndone {
			fmt.Fprintf(b, "    not rolled back: %s\n", n)
		}
		if f.Hint != "" {
			fmt.Fprintf(b, "    hint: %s\n", f.Hint)
		}
		b.WriteString("\n")
	}
}

// writeUndo lists the commands with which the user can roll back one host, or all hosts.
func (r *Run) writeUndo(b *strings.Builder) {
	rows := [][]string{{"roll back", "command"}}
	for _, u := range r.Undo {
		name := string(u.Host)
		if name == "" {
			name = "everything"
		}
		rows = append(rows, []string{name, string(u.Command)})
	}
	table(b, true, rows...)
}

// writeRuns lists the runs that are kept, the newest first.
func (f *File) writeRuns(b *strings.Builder) {
	rows := [][]string{{"run", "when", "who", "result", "changes", "took"}}
	for i := len(f.Runs) - 1; i >= 0; i-- {
		r := &f.Runs[i]
		rows = append(rows, []string{fmt.Sprint(r.Number), when(r.Began), string(r.Who), string(r.Result), fmt.Sprint(r.Changes), cli.Took(r.Took)})
	}
	table(b, true, rows...)
}

func join(list []Text) string {
	var out []string
	for _, t := range list {
		out = append(out, string(t))
	}
	return strings.Join(out, ", ")
}

// dash returns t, or a dash for a value that is not known.
func dash(t Text) string {
	if t == "" {
		return "–"
	}
	return string(t)
}

func when(t time.Time) string { return t.UTC().Format("2006-01-02 15:04:05 UTC") }

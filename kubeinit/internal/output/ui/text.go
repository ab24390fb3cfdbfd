package ui

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
)

// stepName returns the last part of the event's step ID, which has the form phase/host/name.
func stepName(e phase.Event) string {
	name := strings.TrimPrefix(e.Step, string(e.Phase)+"/")
	return strings.TrimPrefix(name, e.Host+"/")
}

// logLine formats an event as one line of a log: "TIME HOST PHASE/STEP KIND (DURATION): TEXT: CHANGES", without the parts
// that are empty. A line of a step's output is "TIME HOST PHASE/STEP | TEXT".
func logLine(e phase.Event) string {
	host, step := e.Host, string(e.Phase)+"/"+stepName(e)
	if e.Kind == phase.PhaseDone {
		host, step = "-", string(e.Phase)
	}
	line := e.Time.Format(time.TimeOnly) + " " + host + " " + step
	if e.Kind == phase.Line {
		return line + " | " + cli.Plain(e.Text)
	}
	line += " " + string(e.Kind)
	if e.Duration > 0 {
		line += " (" + cli.Took(e.Duration) + ")"
	}
	if e.Text != "" {
		line += ": " + cli.Plain(e.Text)
	}
	if len(e.Changes) > 0 {
		line += ": " + changesText(e.Changes)
	}
	return line
}

// changesText lists changes on one line. A change that is long or has several lines appears without its values.
func changesText(changes []phase.Change) string {
	var out []string
	for _, c := range changes {
		text := c.String()
		if strings.Contains(text, "\n") || len(text) > 120 {
			text = c.What
		}
		out = append(out, cli.Plain(text))
	}
	return strings.Join(out, "; ")
}

// planText formats a plan in full: each step that has changes, with those changes, then a line for each host, the totals,
// and what the plan destroys.
func planText(p phase.Plan, color bool) string {
	var b strings.Builder
	hosts := map[string]bool{}
	steps := 0
	for _, s := range p.Steps {
		if len(s.Changes) == 0 {
			continue
		}
		steps++
		hosts[s.Host] = true
		b.WriteString(textfmt.Paint(color, textfmt.Bold, cli.Plain(s.ID)) + "  " + textfmt.Paint(color, textfmt.Dim, cli.Plain(s.Action)) + "\n")
		for _, c := range s.Changes {
			writeChange(&b, c, color)
		}
	}
	if steps == 0 {
		return fmt.Sprintf("nothing to do: all %d steps are up to date\n", len(p.Steps))
	}
	b.WriteString("\n" + strings.Join(hostLines(p), ""))
	fmt.Fprintf(&b, "%d changes in %d of %d steps on %d hosts\n", p.Changes(), steps, len(p.Steps), len(hosts))
	return b.String() + destructiveText(p, color)
}

// summaryHosts is the most hosts that a summary lists. The summary and the prompt after it then fit a terminal of 24 lines.
const summaryHosts = 16

// summaryText formats a plan without its single changes, except those to files that exist.
func summaryText(p phase.Plan, color bool) string {
	lines := hostLines(p)
	hosts := textfmt.Count(len(lines), "host")
	if more := len(lines) - summaryHosts; more > 0 {
		lines = append(lines[:summaryHosts], "and "+textfmt.Count(more, "more host")+"\n")
	}
	total := fmt.Sprintf("%s on %s; --verbose shows each change\n", textfmt.Count(p.Changes(), "change"), hosts)
	return editsText(p, color) + "\n" + strings.Join(lines, "") + total + destructiveText(p, color)
}

// editsText shows the changes to files that exist. A change that several hosts share is shown once.
func editsText(p phase.Plan, color bool) string {
	var edits []phase.Change
	hosts := map[phase.Change][]string{}
	for _, s := range p.Steps {
		for _, c := range s.Changes {
			if !c.Edits {
				continue
			}
			if hosts[c] == nil {
				edits = append(edits, c)
			}
			hosts[c] = append(hosts[c], s.Host)
		}
	}
	var b strings.Builder
	for _, c := range edits {
		b.WriteString(textfmt.Paint(color, textfmt.Bold, cli.Plain("on "+strings.Join(hosts[c], ", "))) + "\n")
		writeChange(&b, c, color)
	}
	return b.String()
}

// hostLines returns a line for each host, with the number of its changes and their phases.
func hostLines(p phase.Plan) (lines []string) {
	changes := map[string]int{}
	phases := map[string][]string{}
	width := 0
	for _, s := range p.Steps {
		width = max(width, len(s.Host))
		changes[s.Host] += len(s.Changes)
		name, _, _ := strings.Cut(s.ID, "/")
		if len(s.Changes) > 0 && !slices.Contains(phases[s.Host], name) {
			phases[s.Host] = append(phases[s.Host], name)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(changes)) {
		summary := "up to date"
		if changes[name] > 0 {
			summary = textfmt.Count(changes[name], "change") + ": " + strings.Join(phases[name], ", ")
		}
		lines = append(lines, fmt.Sprintf("%-*s  %s\n", width, cli.Plain(name), cli.Plain(summary)))
	}
	return lines
}

// destructiveText lists the changes of a plan that lose data. Callers print the list last, next to the prompt that asks
// the user for confirmation.
func destructiveText(p phase.Plan, color bool) string {
	var b strings.Builder
	for _, s := range p.Destructive() {
		for _, c := range s.Changes {
			b.WriteString(textfmt.Paint(color, textfmt.Red, cli.Plain("DESTRUCTIVE on "+s.Host+": "+c.What)) + "\n")
			b.WriteString("    will be lost: " + cli.Plain(c.Destroys) + "\n")
		}
	}
	return b.String()
}

// writeChange writes a change on one line. If the new value has several lines, as a diff has, the value follows line by
// line, with added lines in green and removed lines in red.
func writeChange(b *strings.Builder, c phase.Change, color bool) {
	if !strings.Contains(c.To, "\n") {
		b.WriteString("    " + cli.Plain(c.String()) + "\n")
		return
	}
	from := ""
	if c.From != "" {
		from = " (" + c.From + ")"
	}
	b.WriteString("    " + cli.Plain(c.What+from) + "\n")
	for line := range strings.Lines(c.To) {
		line = cli.Plain(line)
		switch {
		case strings.HasPrefix(line, "+"):
			line = textfmt.Paint(color, textfmt.Green, line)
		case strings.HasPrefix(line, "-"):
			line = textfmt.Paint(color, textfmt.Red, line)
		}
		b.WriteString("      " + line + "\n")
	}
}

// resultText formats the result of a run: a line for each phase, then each failure, and last the outcome with the totals.
func resultText(r phase.Result, color bool) string {
	var b strings.Builder
	width := 0
	for _, p := range r.Phases {
		width = max(width, len(p.Phase))
	}
	for _, p := range r.Phases {
		fmt.Fprintf(&b, "%-*s  %7s  %s\n", width, p.Phase, cli.Took(p.Duration), countText(func(s phase.State) int { return p.Steps[s] }))
	}
	for _, f := range r.Failures {
		writeFailure(&b, f, color)
	}
	word := textfmt.Paint(color, textfmt.Green, "done")
	if len(r.Failures) > 0 {
		word = textfmt.Paint(color, textfmt.Red, "failed")
	} else if r.Count(phase.StateInterrupted) > 0 {
		word = textfmt.Paint(color, textfmt.Yellow, "interrupted")
	}
	changes := 0
	for _, c := range r.Changes() {
		changes += len(c)
	}
	counts := countText(r.Count)
	if counts == "" {
		counts = "no steps"
	}
	fmt.Fprintf(&b, "%s after %s: %d changes; %s\n", word, cli.Took(r.Duration), changes, counts)
	return b.String()
}

// countText says how many steps are in which state.
func countText(count func(phase.State) int) string {
	var out []string
	for _, s := range []phase.State{
		phase.StateDone, phase.StateUnchanged, phase.StateFailed, phase.StateBlocked, phase.StateInterrupted, phase.StateUndone, phase.StateUndoFailed,
	} {
		if n := count(s); n > 0 {
			out = append(out, fmt.Sprintf("%d %s", n, s))
		}
	}
	return strings.Join(out, ", ")
}

// writeFailure describes a failure, and what the user can do next.
func writeFailure(b *strings.Builder, f phase.Failure, color bool) {
	b.WriteString(textfmt.Paint(color, textfmt.Red, "failed: "+cli.Plain(f.Step)) + " on " + cli.Plain(f.Host) + "\n")
	if f.Command != "" {
		fmt.Fprintf(b, "    command: %s\n    exit status: %d\n", cli.Plain(f.Command), f.Code)
	}
	b.WriteString("    error: " + cli.Plain(f.Error) + "\n")
	for _, line := range f.Tail {
		b.WriteString("    | " + cli.Plain(line) + "\n")
	}
	switch {
	case len(f.Undone) > 0:
		b.WriteString("    rolled back: " + cli.Plain(strings.Join(f.Undone, ", ")) + "\n")
	case len(f.NotUndone) == 0:
		b.WriteString("    rolled back: nothing\n")
	}
	for _, n := range f.NotUndone {
		b.WriteString("    " + textfmt.Paint(color, textfmt.Red, "not rolled back: ") + cli.Plain(n) + "\n")
	}
	b.WriteString("    hint: " + cli.Plain(f.Hint) + "\n")
}

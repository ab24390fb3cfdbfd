package ui

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
)

// screen keeps a status line for each host, and a line of totals, at the end of a terminal's output. Together these lines
// are a drawing. To redraw, the screen moves the cursor up over its last drawing and clears from there on. Permanent
// lines, such as a failure or the end of a phase, are printed once above the drawing, and then scroll as usual.
//
// The screen changes no setting of the terminal that would have to be restored. Its methods are not safe for concurrent use.
type screen struct {
	w       io.Writer
	options Options
	began   time.Time

	hosts      []*hostLine
	settled    map[string]bool // the IDs of the steps that have ended or are blocked
	queued     []string        // permanent lines that the next drawing prints above the status lines
	drawnLines int             // the number of lines in the last drawing, without the permanent lines
	width      int             // the terminal's width at the last drawing
	drawnAt    time.Time       // the time of the last drawing
}

// hostLine is the content of a host's status line.
type hostLine struct {
	name    string
	phase   phase.Name
	step    string    // the name of the running step; empty while the host waits
	began   time.Time // when the running step began
	text    string    // the last line of the step's output
	problem string    // why the host has failed or is blocked; empty while all is well
}

// minOutputRedraw is the least time after a drawing before a line of a step's output causes another drawing.
const minOutputRedraw = 100 * time.Millisecond

func newScreen(w io.Writer, o Options) *screen {
	s := &screen{w: w, options: o, began: time.Now(), settled: map[string]bool{}}
	for _, h := range o.Hosts {
		s.hosts = append(s.hosts, &hostLine{name: h})
	}
	return s
}

// host returns the status line of a host, and adds a line for a host that has none yet.
func (s *screen) host(name string) *hostLine {
	for _, h := range s.hosts {
		if h.name == name {
			return h
		}
	}
	h := &hostLine{name: name}
	s.hosts = append(s.hosts, h)
	return h
}

// event updates the status lines and redraws them. A line of output causes no drawing within minOutputRedraw of the last.
func (s *screen) event(e phase.Event) {
	if e.Kind == phase.PhaseDone {
		s.queueAbove(textfmt.Paint(s.options.Color, textfmt.Green, string(e.Phase)) + " " + cli.Took(e.Duration) + "  " + cli.Plain(e.Text))
		s.draw(e.Time)
		return
	}
	h := s.host(e.Host)
	h.phase = e.Phase
	switch e.Kind {
	case phase.Started:
		h.step, h.began, h.text = stepName(e), e.Time, ""
	case phase.Line:
		h.text = e.Text
		if e.Time.Sub(s.drawnAt) < minOutputRedraw {
			return
		}
	case phase.Done, phase.Unchanged, phase.Observed:
		s.settled[e.Step] = true
		h.step, h.text = "", ""
	case phase.Failed:
		s.settled[e.Step] = true
		h.step = ""
		h.problem = "failed at " + stepName(e)
		s.queueAbove(textfmt.Paint(s.options.Color, textfmt.Red, "failed: "+cli.Plain(e.Step)) + " " + cli.Plain(e.Text))
	case phase.Blocked: // The step will not run. The host's line keeps its first problem, which is the cause.
		s.settled[e.Step] = true
		if h.problem == "" {
			h.problem = "stops: " + e.Text
		}
	case phase.Undone:
		s.queueAbove(textfmt.Paint(s.options.Color, textfmt.Yellow, "rolled back: "+cli.Plain(e.Step)))
	}
	s.draw(e.Time)
}

// queueAbove queues a permanent line, which the next drawing prints above the status lines.
func (s *screen) queueAbove(line string) { s.queued = append(s.queued, line) }

// draw erases the last drawing, and prints the queued permanent lines and the status lines.
func (s *screen) draw(now time.Time) {
	width, height := s.size()
	var b strings.Builder
	b.WriteString(s.eraseSequence(width))
	for _, line := range s.queued {
		b.WriteString(line + "\n")
	}
	s.queued = nil
	lines := s.lines(now, width, height)
	for _, line := range lines {
		b.WriteString(line + "\n")
	}
	s.drawnLines = len(lines)
	s.width = width
	s.drawnAt = now
	_, _ = io.WriteString(s.w, b.String()) // see View.print
}

// eraseSequence returns the escape sequence that moves the cursor to the first line of the last drawing, and clears from
// there on. After a change of its width, a terminal may have wrapped those lines in its own way. The old lines then
// stay, and the next drawing starts below them.
func (s *screen) eraseSequence(width int) string {
	if s.drawnLines == 0 || width != s.width {
		return "\r\x1b[J"
	}
	return fmt.Sprintf("\r\x1b[%dA\x1b[J", s.drawnLines)
}

// clear erases the status lines, and prints the queued permanent lines.
func (s *screen) clear() {
	width, _ := s.size()
	text := s.eraseSequence(width)
	if len(s.queued) > 0 {
		text += strings.Join(s.queued, "\n") + "\n"
	}
	s.queued, s.drawnLines = nil, 0
	_, _ = io.WriteString(s.w, text) // see View.print
}

func (s *screen) size() (width, height int) {
	if s.options.Size != nil {
		width, height = s.options.Size()
	}
	if width <= 0 || height <= 0 {
		return 80, 24
	}
	return width, height
}

// lines returns the status lines of the hosts and the line of totals. The lines are shorter than the terminal is wide,
// and fewer than it is high, because eraseSequence cannot erase a drawing that wraps or scrolls.
func (s *screen) lines(now time.Time, width, height int) []string {
	total := fmt.Sprintf("%d steps", len(s.settled))
	if s.options.Steps > 0 {
		total = fmt.Sprintf("%d of %d steps", len(s.settled), s.options.Steps)
	}
	total += ", " + cli.Took(now.Sub(s.began).Truncate(time.Second))
	shown := s.pick(max(height-2, 0)) // One line is for the totals, and one for the cursor.
	if hidden := len(s.hosts) - len(shown); hidden > 0 {
		total += fmt.Sprintf(", %d more hosts", hidden)
	}
	nameWidth, phaseWidth := 0, 0
	for _, h := range shown {
		nameWidth = max(nameWidth, utf8.RuneCountInString(h.name))
		phaseWidth = max(phaseWidth, len(h.phase))
	}
	var lines []string
	for _, h := range shown {
		lines = append(lines, s.paintHost(h, cut(h.line(now, nameWidth, phaseWidth), width-1)))
	}
	return append(lines, textfmt.Paint(s.options.Color, textfmt.Dim, cut(total, width-1)))
}

// paintHost colours a status line: red if the host has failed, yellow if it is blocked, and dim if it waits.
func (s *screen) paintHost(h *hostLine, line string) string {
	switch {
	case h.problem != "" && strings.HasPrefix(h.problem, "failed"):
		return textfmt.Paint(s.options.Color, textfmt.Red, line)
	case h.problem != "":
		return textfmt.Paint(s.options.Color, textfmt.Yellow, line)
	case h.step == "":
		return textfmt.Paint(s.options.Color, textfmt.Dim, line)
	}
	return line
}

// pick returns at most room hosts, in their usual order. It prefers the hosts that work, have failed or are blocked to
// the hosts that wait.
func (s *screen) pick(room int) []*hostLine {
	if len(s.hosts) <= room {
		return s.hosts
	}
	var shown []*hostLine
	for _, wantWaiting := range []bool{false, true} { // The second pass fills the remaining room with waiting hosts.
		for _, h := range s.hosts {
			waiting := h.step == "" && h.problem == ""
			if waiting == wantWaiting && len(shown) < room {
				shown = append(shown, h)
			}
		}
	}
	slices.SortStableFunc(shown, func(a, b *hostLine) int { return slices.Index(s.hosts, a) - slices.Index(s.hosts, b) })
	return shown
}

// line formats the status line: the host's name, its phase, and the running step with its elapsed time and last output.
func (h *hostLine) line(now time.Time, nameWidth, phaseWidth int) string {
	line := fmt.Sprintf("%-*s  %-*s  ", nameWidth, cli.Plain(h.name), phaseWidth, h.phase)
	switch {
	case h.step != "":
		line += fmt.Sprintf("%s  %s  %s", cli.Plain(h.step), cli.Took(now.Sub(h.began).Truncate(time.Second)), cli.Plain(h.text))
	case h.problem != "":
		line += cli.Plain(h.problem)
	default:
		line += "waits"
	}
	return strings.TrimRight(line, " ")
}

// cut shortens a line to a width.
func cut(line string, width int) string {
	if utf8.RuneCountInString(line) <= width {
		return line
	}
	if width < 1 {
		return ""
	}
	return string([]rune(line)[:width-1]) + "…"
}

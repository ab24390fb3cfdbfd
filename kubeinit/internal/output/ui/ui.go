// Package ui shows the progress of kubeinit in one of three modes, all from the same events. A terminal gets a line for
// each host, which is redrawn in place. Any other stream gets a log with one line per event. Programs get JSON lines.
//
// kubeinit works in steps. A step runs on one host, belongs to a phase, and has the ID phase/host/name. An event says
// that a step has started, has printed a line or has ended. A plan lists the changes that the steps would make, and a
// result lists what the steps did (package phase).
//
// Text that comes from hosts is sanitised: cli.Plain replaces control characters, and text that looks like a secret of
// kubeadm is masked.
package ui

import (
	"encoding/json"
	"io"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/term"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
)

// Mode is how events are shown.
type Mode int

// The modes.
const (
	Plain Mode = iota // one line per event
	TTY               // one line per host, redrawn
	JSON              // one JSON object per line
)

// Version is the field "v" of JSON lines. The version changes when a reader of the old form would misunderstand the new
// form. Fields may be added without a new version.
const Version = 1

// Options say how a View looks.
type Options struct {
	Mode  Mode
	Color bool // on a terminal
	// Hosts are shown in this order; others follow as they appear.
	Hosts []string
	// Steps is the total number of steps, or 0 if that is not known.
	Steps int
	// Size returns the terminal's width and height; nil or zeros mean 80 by 24.
	Size func() (width, height int)
}

// View shows events, a plan and a result. Its methods are safe for concurrent use.
//
// In the mode TTY, the status lines of the hosts stay at the end of the output. A method that prints other text first
// erases them, and the next drawing puts them below that text.
type View struct {
	w       io.Writer
	options Options

	mu     sync.Mutex // guards mask and screen, and is held while something is written
	mask   *mask
	screen *screen       // nil unless the mode is TTY
	stop   chan struct{} // closed by Close, to end redrawLoop
	done   chan struct{} // closed when redrawLoop has ended, or at once in a mode without that loop
}

// For returns the options for a stream and an environment. With json, the mode is always JSON. Otherwise a terminal gets
// the mode TTY, its size, and colours unless NO_COLOR is set. Any other stream, and a dumb terminal, get the mode Plain.
func For(stream any, env []string, json bool) Options {
	o := Options{}
	switch {
	case json:
		o.Mode = JSON
	case cli.IsTerminal(stream) && getenv(env, "TERM") != "dumb":
		o.Mode = TTY
		o.Color = getenv(env, "NO_COLOR") == ""
		o.Size = sizeFunc(stream)
	}
	return o
}

// getenv returns the value of a variable in env. The last entry for the variable wins.
func getenv(env []string, key string) string {
	for _, e := range slices.Backward(env) {
		if k, v, _ := strings.Cut(e, "="); k == key {
			return v
		}
	}
	return ""
}

// sizeFunc returns a function that asks a terminal for its size on each call, so that the view follows a resize.
func sizeFunc(stream any) func() (int, int) {
	f, ok := stream.(interface{ Fd() uintptr })
	if !ok {
		return nil
	}
	return func() (int, int) {
		width, height, err := term.GetSize(int(f.Fd()))
		if err != nil {
			return 0, 0
		}
		return width, height
	}
}

// redrawInterval is the refresh interval of a terminal. Elapsed times are shown in seconds.
const redrawInterval = time.Second

// New returns a view that writes to w. Close must be called.
func New(w io.Writer, o Options) *View {
	v := &View{w: w, options: o, mask: newMask(), stop: make(chan struct{}), done: make(chan struct{})}
	if o.Mode != TTY {
		close(v.done)
		return v
	}
	v.screen = newScreen(w, o)
	go v.redrawLoop() // ends with Close
	return v
}

// redrawLoop redraws the screen until Close, so that the elapsed times advance without events.
func (v *View) redrawLoop() {
	defer close(v.done)
	t := time.NewTicker(redrawInterval)
	defer t.Stop()
	for {
		select {
		case <-v.stop:
			return
		case now := <-t.C:
			v.mu.Lock()
			v.screen.draw(now)
			v.mu.Unlock()
		}
	}
}

// Event shows one event.
func (v *View) Event(e phase.Event) {
	v.mu.Lock()
	defer v.mu.Unlock()
	e = v.mask.event(e)
	switch v.options.Mode {
	case TTY:
		v.screen.event(e)
	case JSON:
		v.writeJSON(eventLine{Version, e})
	default:
		v.print(logLine(e) + "\n")
	}
}

// eventLine is the JSON line of an event.
type eventLine struct {
	V int `json:"v"`
	phase.Event
}

// message is a JSON line that is not an event.
type message struct {
	V      int           `json:"v"`
	Time   *time.Time    `json:"time,omitempty"`
	Kind   string        `json:"kind"`
	Title  string        `json:"title,omitempty"`
	Text   string        `json:"text,omitempty"`
	Plan   *phase.Plan   `json:"plan,omitempty"`
	Result *phase.Result `json:"result,omitempty"`
	Report any           `json:"report,omitempty"`
}

func now() *time.Time { return new(time.Now().UTC()) }

// Warn shows a line that belongs to no step.
func (v *View) Warn(text string) {
	v.mu.Lock()
	defer v.mu.Unlock()
	text = v.mask.text(text)
	switch v.options.Mode {
	case TTY:
		v.screen.queueAbove(textfmt.Paint(v.options.Color, textfmt.Yellow, "warning: "+cli.Plain(text)))
		v.screen.draw(time.Now())
	case JSON:
		v.message(message{Time: now(), Kind: "warning", Text: text})
	default:
		v.print(time.Now().Format(time.TimeOnly) + " warning: " + cli.Plain(text) + "\n")
	}
}

// Tell shows lines that the user must copy and use by hand, under a title and followed by an empty line.
func (v *View) Tell(title, text string) {
	v.mu.Lock()
	defer v.mu.Unlock()
	title, text = v.mask.text(title), v.mask.text(text)
	if v.options.Mode == JSON {
		v.message(message{Time: now(), Kind: "by-hand", Title: title, Text: text})
		return
	}
	v.clear()
	v.print("\n" + textfmt.Paint(v.options.Color, textfmt.Yellow, cli.Plain(title)) + "\n")
	for line := range strings.Lines(text) {
		v.print(cli.Plain(line) + "\n")
	}
	v.print("\n")
}

// Plan shows what would be done.
func (v *View) Plan(p phase.Plan) {
	v.mu.Lock()
	defer v.mu.Unlock()
	p = v.mask.plan(p)
	if v.options.Mode == JSON {
		v.message(message{Kind: "plan", Plan: &p})
		return
	}
	v.clear()
	v.print(planText(p, v.options.Color))
}

// Summary shows a plan in one screen, without the single changes; programs get the whole plan.
func (v *View) Summary(p phase.Plan) {
	if v.options.Mode == JSON {
		v.Plan(p)
		return
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	v.clear()
	v.print(summaryText(v.mask.plan(p), v.options.Color))
}

// Destructive shows only what a plan destroys; programs get the whole plan.
func (v *View) Destructive(p phase.Plan) {
	if v.options.Mode == JSON {
		v.Plan(p)
		return
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	v.clear()
	v.print(destructiveText(v.mask.plan(p), v.options.Color))
}

// Result shows what was done, and what went wrong.
func (v *View) Result(r phase.Result) {
	v.mu.Lock()
	defer v.mu.Unlock()
	r = v.mask.result(r)
	if v.options.Mode == JSON {
		v.message(message{Kind: "result", Result: &r})
		return
	}
	v.clear()
	v.print(resultText(r, v.options.Color))
}

// Report shows a stored run, either as lines of text or as the JSON form of record. Neither contains secrets.
func (v *View) Report(text string, record any) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.options.Mode == JSON {
		v.message(message{Kind: "report", Report: record})
		return
	}
	v.clear()
	for line := range strings.Lines(text) {
		v.print(cli.Plain(line) + "\n")
	}
}

// Close stops the redrawing. A terminal keeps the last drawing, with the cursor at the beginning of the line below.
// The view has changed no setting of the terminal, so Close restores nothing. A second call does nothing.
func (v *View) Close() {
	v.mu.Lock()
	select {
	case <-v.stop: // already closed
	default:
		close(v.stop)
	}
	v.mu.Unlock()
	<-v.done
}

// clear erases the status lines from a terminal, and does nothing in the other modes. The caller holds mu.
func (v *View) clear() {
	if v.screen != nil {
		v.screen.clear()
	}
}

// message writes m as a JSON line, with the version. The caller holds mu.
func (v *View) message(m message) {
	m.V = Version
	v.writeJSON(m)
}

// writeJSON writes x as a JSON line. The caller holds mu.
func (v *View) writeJSON(x any) {
	data, err := json.Marshal(x)
	if err == nil {
		v.print(string(data) + "\n")
	}
}

// print ignores write errors, because the work on the hosts must go on. Recording such an error is up to the writer.
func (v *View) print(text string) { _, _ = io.WriteString(v.w, text) }

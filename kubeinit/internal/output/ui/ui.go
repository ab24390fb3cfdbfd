// Package ui shows the progress of kubeinit: on a terminal a line for each host that changes in place, elsewhere a
// log of one line per event, and for programs JSON lines. All are made from the same events.
//
// What comes from hosts is made harmless: control characters are replaced, and
// text that looks like a secret of kubeadm is masked.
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

// Version is the field "v" of JSON lines. It changes when a reader of the old form
// would misunderstand the new one; further fields may come at any time.
const Version = 1

// Options say how a View looks.
type Options struct {
	Mode  Mode
	Color bool // on a terminal
	// Hosts are shown in this order; others follow as they appear.
	Hosts []string
	// Steps is how many there are in all; 0 if that is not known.
	Steps int
	// Size returns the terminal's width and height; nil or zeros mean 80 by 24.
	Size func() (width, height int)
}

// View shows events, a plan and a result. Its methods are safe for concurrent use.
type View struct {
	w io.Writer
	o Options

	mu     sync.Mutex // guards mask and screen, and is held while something is written
	mask   *mask
	screen *screen
	stop   chan struct{}
	done   chan struct{}
}

// For returns options that fit a stream and an environment: a terminal gets TTY,
// colours unless NO_COLOR is set, and its size; json wins over all.
func For(stream any, env []string, json bool) Options {
	o := Options{}
	switch {
	case json:
		o.Mode = JSON
	case cli.IsTerminal(stream) && value(env, "TERM") != "dumb":
		o.Mode = TTY
		o.Color = value(env, "NO_COLOR") == ""
		o.Size = size(stream)
	}
	return o
}

// value returns what the last setting of a variable says.
func value(env []string, key string) string {
	for _, e := range slices.Backward(env) {
		if k, v, _ := strings.Cut(e, "="); k == key {
			return v
		}
	}
	return ""
}

// size asks a terminal for its size each time, so that resizing is seen.
func size(stream any) func() (int, int) {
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

// redraw is the refresh interval of a terminal. Elapsed times are shown in seconds.
const redraw = time.Second

// New returns a view that writes to w. Close must be called.
func New(w io.Writer, o Options) *View {
	v := &View{w: w, o: o, mask: newMask(), stop: make(chan struct{}), done: make(chan struct{})}
	if o.Mode != TTY {
		close(v.done)
		return v
	}
	v.screen = newScreen(w, o)
	go v.tick() // ends with Close
	return v
}

func (v *View) tick() {
	defer close(v.done)
	t := time.NewTicker(redraw)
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
	switch v.o.Mode {
	case TTY:
		v.screen.event(e)
	case JSON:
		v.line(eventLine{Version, e})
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
	switch v.o.Mode {
	case TTY:
		v.screen.above(textfmt.Paint(v.o.Color, textfmt.Yellow, "warning: "+cli.Plain(text)))
		v.screen.draw(time.Now())
	case JSON:
		v.message(message{Time: now(), Kind: "warning", Text: text})
	default:
		v.print(time.Now().Format(time.TimeOnly) + " warning: " + cli.Plain(text) + "\n")
	}
}

// Tell shows lines for the user to copy, under a title and ending with an empty line.
func (v *View) Tell(title, text string) {
	v.mu.Lock()
	defer v.mu.Unlock()
	title, text = v.mask.text(title), v.mask.text(text)
	if v.o.Mode == JSON {
		v.message(message{Time: now(), Kind: "by-hand", Title: title, Text: text})
		return
	}
	v.clear()
	v.print("\n" + textfmt.Paint(v.o.Color, textfmt.Yellow, cli.Plain(title)) + "\n")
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
	if v.o.Mode == JSON {
		v.message(message{Kind: "plan", Plan: &p})
		return
	}
	v.clear()
	v.print(planText(p, v.o.Color))
}

// Summary shows a plan in one screen, without the single changes; programs get the whole plan.
func (v *View) Summary(p phase.Plan) {
	if v.o.Mode == JSON {
		v.Plan(p)
		return
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	v.clear()
	v.print(summaryText(v.mask.plan(p), v.o.Color))
}

// Destructive shows only what a plan destroys; programs get the whole plan.
func (v *View) Destructive(p phase.Plan) {
	if v.o.Mode == JSON {
		v.Plan(p)
		return
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	v.clear()
	v.print(destructiveText(v.mask.plan(p), v.o.Color))
}

// Result shows what was done, and what went wrong.
func (v *View) Result(r phase.Result) {
	v.mu.Lock()
	defer v.mu.Unlock()
	r = v.mask.result(r)
	if v.o.Mode == JSON {
		v.message(message{Kind: "result", Result: &r})
		return
	}
	v.clear()
	v.print(resultText(r, v.o.Color))
}

// Report shows a stored run, either as lines of text or as the JSON form of record. Neither contains secrets.
func (v *View) Report(text string, record any) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.o.Mode == JSON {
		v.message(message{Kind: "report", Report: record})
		return
	}
	v.clear()
	for line := range strings.Lines(text) {
		v.print(cli.Plain(line) + "\n")
	}
}

// Close ends the view. On a terminal what was shown last stays, and the cursor is
// at the beginning of a line below it; nothing else was changed. A second call
// does nothing.
func (v *View) Close() {
	v.mu.Lock()
	select {
	case <-v.stop:
	default:
		close(v.stop)
	}
	v.mu.Unlock()
	<-v.done
}

// clear removes the lines of the hosts from a terminal. The caller holds mu.
func (v *View) clear() {
	if v.screen != nil {
		v.screen.clear()
	}
}

func (v *View) message(m message) {
	m.V = Version
	v.line(m)
}

// line writes a JSON line. Output that cannot be written is the writer's matter:
// what is done on the hosts goes on. The caller holds mu.
func (v *View) line(x any) {
	data, err := json.Marshal(x)
	if err == nil {
		v.print(string(data) + "\n")
	}
}

func (v *View) print(text string) { _, _ = io.WriteString(v.w, text) }

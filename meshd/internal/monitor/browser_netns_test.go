//go:build integration && monitoring

package monitor

import (
	"bufio"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/lab/netlab"
	"github.com/planetmesh/planetmesh/internal/testwait"
)

// params are those of a command of the Chrome DevTools Protocol.
type params map[string]any

// browser is one tab of a headless Chromium on a host. It speaks the DevTools protocol on two pipes: JSON messages,
// each followed by a zero byte.
type browser struct {
	t        *testing.T
	commands *os.File
	answers  *os.File
	reader   *bufio.Reader
	session  string
	id       int
	errors   []string // uncaught exceptions, and violations of the content security policy
}

func newBrowser(t *testing.T, host *netlab.Host, url string) *browser {
	t.Helper()
	in, commands, err := os.Pipe()
	must(t, err)
	answers, out, err := os.Pipe()
	must(t, err)
	// The laboratory's user is root, for whom Chromium does not start with its sandbox.
	cmd := host.Command(t.Context(), "chromium", "--headless", "--remote-debugging-pipe", "--no-sandbox", "--disable-gpu", "--disable-quic", "--no-first-run",
		"--disable-background-networking", "--disable-component-update", "--disable-sync", "--no-proxy-server", "--hide-scrollbars", "--user-data-dir=/run/chromium")
	cmd.ExtraFiles, cmd.Env = []*os.File{in, out}, append(os.Environ(), "HOME=/run", "TMPDIR=/run")
	_, err = host.StartCommand(cmd)
	in.Close()
	out.Close()
	must(t, err)
	b := &browser{t: t, commands: commands, answers: answers, reader: bufio.NewReader(answers)}
	t.Cleanup(func() {
		commands.Close()
		answers.Close()
		if len(b.errors) > 0 {
			t.Errorf("errors of the page:\n%s", strings.Join(b.errors, "\n"))
		}
	})
	target := b.call("Target.createTarget", params{"url": "about:blank"}).TargetID
	b.session = b.call("Target.attachToTarget", params{"targetId": target, "flatten": true}).SessionID
	b.call("Runtime.enable", params{})
	b.call("Log.enable", params{})
	b.emulate(1280, "light")
	b.call("Page.navigate", params{"url": url})
	return b
}

// result has the fields of all results that the tests read.
type result struct {
	TargetID, SessionID string
	Data                []byte
	Result              struct{ Value string }
	ExceptionDetails    json.RawMessage
}

func (b *browser) call(method string, p params) result {
	b.t.Helper()
	b.id++
	command := params{"id": b.id, "method": method, "params": p}
	if b.session != "" {
		command["sessionId"] = b.session
	}
	text, err := json.Marshal(command)
	must(b.t, err)
	_, err = b.commands.Write(append(text, 0))
	must(b.t, err)
	must(b.t, b.answers.SetReadDeadline(time.Now().Add(3*time.Minute)))
	for {
		text, err := b.reader.ReadBytes(0)
		must(b.t, err)
		var m struct {
			ID     int
			Method string
			Params struct{ Entry struct{ Source string } }
			Error  json.RawMessage
			Result result
		}
		must(b.t, json.Unmarshal(text[:len(text)-1], &m))
		switch {
		case m.Method == "Runtime.exceptionThrown" || m.Params.Entry.Source == "security":
			b.errors = append(b.errors, string(text))
		case m.ID == b.id && m.Error != nil:
			b.t.Fatalf("%s: %s", method, m.Error)
		case m.ID == b.id:
			return m.Result
		}
	}
}

// eval returns the value of a JavaScript expression as text, or the exception. $ and $$ are the console's.
func (b *browser) eval(expression string) string {
	b.t.Helper()
	r := b.call("Runtime.evaluate", params{"expression": "String(" + expression + ")", "includeCommandLineAPI": true})
	return r.Result.Value + string(r.ExceptionDetails)
}

// await waits until an expression is true.
func (b *browser) await(expression string) {
	b.t.Helper()
	testwait.Until(b.t, func() error {
		if got := b.eval(expression); got != "true" {
			return fmt.Errorf("%s is %s; the page says:\n%.3000s", expression, got, b.eval("document.body.innerText"))
		}
		return nil
	})
}

// awaitText waits until an element's text matches a regular expression.
func (b *browser) awaitText(selector, pattern string) {
	b.t.Helper()
	b.await(fmt.Sprintf("new RegExp(%q).test($(%q).innerText)", pattern, selector))
}

// press types keys, which are characters or names such as Tab.
func (b *browser) press(keys ...string) {
	b.t.Helper()
	for _, key := range keys {
		p := params{"type": "keyDown", "key": key, "windowsVirtualKeyCode": map[string]int{"Tab": 9, "Enter": 13}[key]}
		if text := strings.Replace(key, "Enter", "\r", 1); len(text) == 1 {
			p["text"] = text
		}
		b.call("Input.dispatchKeyEvent", p)
		b.call("Input.dispatchKeyEvent", params{"type": "keyUp", "key": key})
	}
}

// tabTo presses Tab until an element that matches a selector has the focus.
func (b *browser) tabTo(selector string) {
	b.t.Helper()
	for range 30 {
		if b.press("Tab"); b.eval(fmt.Sprintf("document.activeElement.matches(%q)", selector)) == "true" {
			return
		}
	}
	b.t.Fatalf("the keyboard does not reach %s", selector)
}

// emulate sets the width of the window and the preferred colour scheme.
func (b *browser) emulate(width int, scheme string) {
	b.t.Helper()
	b.call("Emulation.setDeviceMetricsOverride", params{"width": width, "height": 850, "deviceScaleFactor": 1, "mobile": false})
	b.call("Emulation.setEmulatedMedia", params{"features": []params{{"name": "prefers-color-scheme", "value": scheme}}})
}

// checkLayouts shows the page in light and dark, on a desktop and on a phone. If SCREENSHOTS names a directory, it
// saves a picture of each there.
func (b *browser) checkLayouts(name string) {
	b.t.Helper()
	for _, width := range []int{390, 1280} {
		for _, scheme := range []string{"dark", "light"} {
			b.emulate(width, scheme)
			b.await(fmt.Sprintf("innerWidth === %d && $('#graph svg').clientWidth === $('#graph').clientWidth", width))
			b.await("document.documentElement.scrollWidth === innerWidth")
			b.await("innerWidth > 560 || ['#peers', '#routes', '#services'].every(id => $(id).scrollWidth === $(id).clientWidth)") // the tables fit the screen of a phone
			b.await(fmt.Sprintf("getComputedStyle(document.body).backgroundColor.match(/\\d+/)[0] > 128 === %v", scheme == "light"))
			if dir := os.Getenv("SCREENSHOTS"); dir != "" {
				height := json.Number(b.eval("document.documentElement.scrollHeight"))
				picture := b.call("Page.captureScreenshot", params{
					"captureBeyondViewport": true, "clip": params{"x": 0, "y": 0, "width": width, "height": height, "scale": 1},
				}).Data
				must(b.t, os.WriteFile(filepath.Join(dir, fmt.Sprintf("%s-%d-%s.png", name, width, scheme)), picture, 0o644))
			}
		}
	}
}

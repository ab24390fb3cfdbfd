package preflight

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/probe"
)

// answerCorrectly fills in the reply of an agent that reaches all peers but the fourth.
func answerCorrectly(r probe.Request, line map[string]any) {
	const hostile, probes = 3, 50
	switch {
	case r.Connect != nil:
		var ports []probe.PortCheck
		for _, port := range r.Connect.Ports {
			ports = append(ports, probe.PortCheck{Port: port, State: probe.PortOpen})
		}
		line["ports"] = ports
	case r.Echo != nil && r.Echo.Peer == hostile:
		line["echo"] = probe.EchoResult{Sent: probes}
	case r.Echo != nil:
		line["echo"] = probe.EchoResult{Sent: probes, Answered: probes}
	case r.Count != nil:
		line["count"] = probe.CountResult{Received: probes}
	case r.Size != nil:
		line["size"] = probe.SizeResult{MTU: 1500, Assumed: 1500, Link: 1500}
	}
}

// One agent of four misbehaves. The others are scripted, so that the timeouts pass in virtual time.
func TestHostileAgentsCannotStallTheOthers(t *testing.T) {
	answer := func(change func(r probe.Request, line map[string]any)) func(context.Context, io.Reader, io.Writer) error {
		return func(ctx context.Context, in io.Reader, out io.Writer) error {
			for requests := json.NewDecoder(in); ; {
				var r probe.Request
				if err := requests.Decode(&r); err != nil {
					return err
				}
				line := map[string]any{"v": 1, "id": r.ID}
				if r.Setup != nil {
					line["ready"] = map[string]any{"probePort": 9, "listening": r.Setup.Ports}
				}
				change(r, line)
				if err := json.NewEncoder(out).Encode(line); err != nil {
					return err
				}
			}
		}
	}
	for name, agent := range map[string]func(context.Context, io.Reader, io.Writer) error{
		"says nothing": func(ctx context.Context, _ io.Reader, _ io.Writer) error { <-ctx.Done(); return ctx.Err() },
		"ends at once": func(context.Context, io.Reader, io.Writer) error { return errors.New("exec format error") },
		"talks for ever": func(ctx context.Context, _ io.Reader, out io.Writer) error {
			for ctx.Err() == nil {
				if _, err := fmt.Fprintln(out, `{"v":1,"id":999999}`); err != nil {
					return err
				}
				time.Sleep(time.Millisecond) // lets virtual time pass
			}
			return ctx.Err()
		},
		"oversized line": func(ctx context.Context, _ io.Reader, out io.Writer) error {
			out.Write(bytes.Repeat([]byte("x"), probe.MaxLine+1)) //nolint:errcheck // the reader may have gone
			out.Write([]byte("\n"))                               //nolint:errcheck // the reader may have gone
			<-ctx.Done()
			return ctx.Err()
		},
		"garbage": func(ctx context.Context, _ io.Reader, out io.Writer) error {
			fmt.Fprintln(out, "Welcome to Linux")
			<-ctx.Done()
			return ctx.Err()
		},
		"much noise": func(ctx context.Context, _ io.Reader, out io.Writer) error {
			for ctx.Err() == nil {
				if _, err := fmt.Fprintln(out, "noise"); err != nil {
					return err
				}
			}
			return ctx.Err()
		},
		"empty answers": answer(func(probe.Request, map[string]any) {}),
		"wrong version": answer(func(_ probe.Request, l map[string]any) { l["v"] = 2 }),
		"other id":      answer(func(_ probe.Request, l map[string]any) { l["id"] = 12345 }),
		"no port":       answer(func(_ probe.Request, l map[string]any) { delete(l, "ready"); l["ready"] = map[string]any{} }),
		"absurd numbers": answer(func(r probe.Request, l map[string]any) {
			l["echo"] = map[string]any{"sent": 1 << 40, "answered": -3, "rtt": map[string]any{"min": -1, "p50": 1 << 60}}
			l["count"] = map[string]any{"received": 1 << 40}
			l["size"] = map[string]any{"mtu": -1, "assumed": 1 << 40}
			l["ports"] = []any{map[string]any{"port": 1, "state": "wonderful"}}
		}),
		"command for a person": answer(func(r probe.Request, l map[string]any) {
			if r.Setup != nil {
				l["ready"] = map[string]any{"probePort": 9, "duplicates": []string{"$(reboot)"}}
			}
		}),
		"many ports": answer(func(r probe.Request, l map[string]any) { l["ports"] = make([]map[string]any, 5000) }),
		"long error": answer(func(r probe.Request, l map[string]any) { l["error"] = strings.Repeat("\x1b]0;x", 1000) }),
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				inv, hosts := loopback(4, 3)
				for _, h := range hosts {
					h.(*testHost).agent = answer(answerCorrectly)
				}
				hosts["h03"].(*testHost).agent = agent
				o := testOptions(t)
				o.Timeout = 3 * time.Second
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()
				r, err := Run(ctx, inv, hosts, o)
				if err != nil {
					t.Fatal(err)
				}
				if len(r.Pairs) != 12 {
					t.Fatalf("%d pairs, want 12", len(r.Pairs))
				}
				for _, p := range r.Pairs {
					bad := p.From == "h03" || p.To == "h03"
					if !bad && (p.Error != "" || p.Answered == 0) {
						t.Errorf("%s to %s: %+v", p.From, p.To, p)
					}
					if bad && (p.RTT != nil || p.MTU != 0) {
						t.Errorf("%s to %s: accepted %+v", p.From, p.To, p)
					}
				}
				findings := Findings(&r, inv)
				if !slices.ContainsFunc(findings, func(f Finding) bool { return slices.Contains(f.Hosts, "h03") }) {
					t.Error("no finding names the host")
				}
				for _, f := range findings {
					if strings.ContainsAny(f.Text+f.Fix, "\x1b\n") {
						t.Errorf("%q, %q", f.Text, f.Fix)
					}
				}
				if text := mustJSON(t, r); len(text) > 100_000 || strings.Contains(text, "\x1b") {
					t.Errorf("report of %d bytes", len(text))
				}
			})
		})
	}
}

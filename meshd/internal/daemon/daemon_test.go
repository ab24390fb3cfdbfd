package daemon

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// newConfig configures a daemon without a device. Its configuration file is what *text
// holds at the time of each load.
func newConfig(t *testing.T, store core.Store, text *string) Config {
	t.Helper()
	dir, err := os.MkdirTemp("", "daemon") // t.TempDir can be too long for a socket
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	load := func() (*conf.Config, error) {
		return conf.Parse("meshd.yaml", fmt.Appendf(nil, "state: %s\ndevice: none\n%s\n", dir, *text))
	}
	initial, err := load()
	if err != nil {
		t.Fatal(err)
	}
	return Config{
		Initial: initial, Load: load, Store: store, RunDir: filepath.Join(dir, "run"), Software: "meshd test",
		Hint: func(error) string { return "a hint" }, Log: t.Output(),
	}
}

func TestRunServesTheSocketAndReloadsUntilCancelled(t *testing.T) {
	text := "announce: [192.168.10.0/24]"
	cfg := newConfig(t, newStore(t), &text)
	ctx, cancel := context.WithCancelCause(t.Context())
	reload, ended := make(chan os.Signal), make(chan error, 1)
	go func() { ended <- New(cfg).Run(ctx, reload) }()
	text = "announce: [10.128.0.0/16]"
	for range 2 { // the second is received when the first is done
		select {
		case reload <- syscall.SIGHUP:
		case err := <-ended:
			t.Fatal(err)
		}
	}

	client := ctl.NewClient(cfg.RunDir)
	if about, err := client.About(ctx); err != nil || about.Software != "meshd test" || about.State != cfg.Initial.State {
		t.Errorf("about: %+v, %v", about, err)
	}
	if s, err := client.Status(ctx); err != nil || fmt.Sprint(prefixesOf(s.Self.Routes)) != "[10.128.0.0/16]" {
		t.Errorf("routes after the reload: %v, %v", s.Self.Routes, err)
	}
	_, err := ctl.GetRouteSet.Do(ctx, client, "none")
	if e, ok := errors.AsType[*ctl.Error](err); !ok || e.Status != http.StatusNotFound || e.Hint != "a hint" {
		t.Errorf("unknown route set: %#v, want 404 with the hint", err)
	}

	cancel(ErrRestart)
	if err := <-ended; err != nil {
		t.Errorf("Run: %v, want nil", err)
	}
	if _, err := os.Stat(filepath.Join(cfg.RunDir, "meshd.sock")); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("socket after Run: %v, want it removed", err)
	}
}

func TestFailedStartReleasesTheRunDirectory(t *testing.T) {
	cfg := newConfig(t, new(core.MemStore), new(string))
	for range 2 {
		if err := New(cfg).Run(t.Context(), nil); !errors.Is(err, core.ErrNoState) {
			t.Errorf("Run: %v, want ErrNoState", err)
		}
	}
}

func TestFailedReloadChangesNothingAndWarnsUntilOneSucceeds(t *testing.T) {
	g, store := newGateway(t)
	var text string
	var log bytes.Buffer
	cfg := newConfig(t, store, &text)
	cfg.Log = &log
	d := New(cfg)
	if _, err := g.Put(t.Context(), parseSet(t, "pods", `{"announce": ["10.128.0.0/18"]}`)); err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct{ name, text, warning string }{
		{"invalid file", "prot: 5", "prot: unknown key"},
		{"prefix not granted", "announce: [172.16.0.0/16]", "172.16.0.0/16"},
		{"conflict with a route set", "announce: [10.128.1.0/24]", "route set pods"},
	} {
		text = tt.text + "\nlog: {level: error}"
		if _, err := d.reload(t.Context(), g); err == nil {
			t.Errorf("%s: the reload reports no error", tt.name)
		}
		if got := d.warnings(g); len(got) != 1 || !strings.Contains(got[0].Cause, tt.warning) {
			t.Errorf("%s: warnings %q, want one with %q", tt.name, got, tt.warning)
		}
		if got := g.announced(); got != "[10.128.0.0/18 192.168.10.0/24]" || d.level.Level() != cfg.Initial.Log.Level {
			t.Errorf("%s: announced %s at log level %v, want both unchanged", tt.name, got, d.level.Level())
		}
	}

	text = "announce: []\nmtu: 1300"
	for range 2 {
		if _, err := d.reload(t.Context(), g); err != nil {
			t.Fatal(err)
		}
	}
	if got := g.announced(); got != "[10.128.0.0/18]" || len(d.warnings(g)) > 0 {
		t.Errorf("announced %s with warnings %q, want the route set alone and none", got, d.warnings(g))
	}
	if n := strings.Count(log.String(), "key=mtu"); n != 2 {
		t.Errorf("%d reloads logged that mtu needs a restart, want both:\n%s", n, &log)
	}
}

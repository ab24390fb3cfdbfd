package systemd

import (
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"regexp"
	"syscall"
	"testing"
	"testing/fstest"
)

func TestOnlyTheJournalGetsPriorities(t *testing.T) {
	for _, connected := range []bool{true, false} {
		f, err := os.Create(filepath.Join(t.TempDir(), "log"))
		if err != nil {
			t.Fatal(err)
		}
		defer f.Close()
		var stat syscall.Stat_t
		if err := syscall.Stat(f.Name(), &stat); err != nil {
			t.Fatal(err)
		}
		want := `^<6>time.*\n<4>time.*peer=a\n<3>time.*\n$`
		if !connected { // the variable was inherited, and the output redirected
			stat.Ino, want = stat.Ino+1, `^(time.*\n){3}$`
		}
		t.Setenv("JOURNAL_STREAM", fmt.Sprintf("%d:%d", stat.Dev, stat.Ino))
		log := slog.New(LogHandler(f, func(w io.Writer) slog.Handler { return slog.NewTextHandler(w, nil) }))
		log.Info("up")
		log.With("peer", "a").Warn("degraded")
		log.Error("down")
		if got, err := os.ReadFile(f.Name()); err != nil || !regexp.MustCompile(want).Match(got) {
			t.Errorf("connected %v: got %q, %v", connected, got, err)
		}
	}
}

func TestRunsDisabled(t *testing.T) {
	root := fstest.MapFS{"proc/self/cgroup": {Data: []byte("0::/system.slice/meshd.service\n")}, "etc/systemd/system/meshd.service": {}}
	if !RunsDisabled(root, "meshd.service") || RunsDisabled(root, "other.service") {
		t.Error("want true for the unit of this process only")
	}
	if root["etc/systemd/system/multi-user.target.wants/meshd.service"] = new(fstest.MapFile); RunsDisabled(root, "meshd.service") {
		t.Error("an enabled unit counts as disabled")
	}
}

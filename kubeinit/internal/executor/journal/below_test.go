package journal_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action/actiontest"
)

// A program that kubeinit brought and upgraded goes, or the one before it comes back.
func TestStateOfOlderTransactionsIsNotSavedAgain(t *testing.T) {
	m := actiontest.New("a")
	m.Put("/etc/x", "theirs", 0o644, 0, 0)
	before := m.Snapshot()
	l := mustOpen(t, m)
	replace := func(step, text string, below ...string) {
		in := mustBegin(t, l, step)
		must(t, in.CoveredBy(below...).KeepFile(t.Context(), "/etc/x"))
		m.Put("/etc/x", text, 0o600, 0, 0)
		must(t, in.Done(t.Context()))
	}
	replace("build", "1", "build", "upgrade") // nothing is older
	replace("upgrade", "2", "build", "upgrade")
	replace("upgrade", "3", "build", "upgrade")
	replace("other", "4")
	var kept []int
	for _, d := range l.Transactions() {
		kept = append(kept, len(d.Before))
	}
	if want := []int{1, 0, 0, 1}; !slices.Equal(kept, want) {
		t.Errorf("transactions kept %v things, want %v", kept, want)
	}
	for _, d := range l.ToUndo() {
		in := l.Resume(d)
		must(t, in.Restore(t.Context()))
		must(t, in.Undone(t.Context()))
	}
	must(t, l.End(t.Context(), false))
	if got := m.Snapshot(); !strings.Contains(got, "theirs") || got != before {
		t.Errorf("the host has\n%s", got)
	}
}

package state_test

import (
	"errors"
	"fmt"
	"io/fs"
	"syscall"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state/statetest"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// failing is a store whose writes number from to to fail, counted from 1. If late is set, they take effect first.
type failing struct {
	meshtypes.Store
	from, to, writes int
	late             bool
}

func (s *failing) write(do func() error) error {
	if s.writes++; s.writes < s.from || s.writes > s.to {
		return do()
	}
	if s.late {
		_ = do()
	}
	return syscall.ENOSPC
}

func (s *failing) Save(name string, b []byte) error {
	return s.write(func() error { return s.Store.Save(name, b) })
}

func (s *failing) Delete(name string) error {
	return s.write(func() error { return s.Store.Delete(name) })
}

func contents(store meshtypes.Store) (out string) {
	for _, name := range []string{"a", "b", "c"} {
		out += fmt.Sprintf("%s=%s ", name, statetest.Must(state.LoadOptional(store, name)))
	}
	return out
}

func file(name, text string) state.File { return state.File{Name: name, Data: []byte(text)} }

func TestCommitIsAtomicWhicheverWriteFails(t *testing.T) {
	const forever = 1000
	for n := 1; n <= 6; n++ {
		for _, disk := range []failing{{from: n, to: n}, {from: n, to: n, late: true}, {from: n, to: forever}} {
			_, store := statetest.NewCA().Gateway("gw", "one").Identity()
			statetest.Must(0, state.SaveFiles(store, file("a", "1"), file("c", "1")))
			disk.Store = store
			self := statetest.Must(state.Load(&disk, time.Now))
			want := "a=2 b=2 c= "
			if self.SaveSigned(file("a", "2"), file("b", "2"), state.Deleted("c")) != nil {
				want = "a=1 b= c=1 "
			}
			if got := contents(self.Store); got != want {
				t.Errorf("%+v: in this run %q, want %q", disk, got, want)
			}
			full := &failing{Store: store, to: forever}
			if got := contents(statetest.Must(state.Load(full, time.Now)).Store); got != want {
				t.Errorf("%+v: after a restart with a full disk %q, want %q", disk, got, want)
			}
			disk.to = 0
			statetest.Must(0, self.Checkpoint())
			if _, err := store.Load("pending.key"); contents(store) != want || !errors.Is(err, fs.ErrNotExist) {
				t.Errorf("%+v: on disk %q, want %q; write-ahead log: %v", disk, contents(store), want, err)
			}
		}
	}
}

func TestUnfinishedCommitDoesNotOverwriteALaterWrite(t *testing.T) {
	for n := 2; n <= 4; n++ {
		_, store := statetest.NewCA().Gateway("gw", "one").Identity()
		self := statetest.Must(state.Load(&failing{Store: store, from: n, to: n + 1}, time.Now))
		statetest.Must(0, self.SaveSigned(file("a", "1"), file("b", "1")))
		statetest.Must(0, self.Store.Save("a", []byte("2")))
		if got := contents(statetest.Must(state.Load(store, time.Now)).Store); got != "a=2 b=1 c= " {
			t.Errorf("write %d failed: %q", n, got)
		}
	}
}

func TestFailedBackgroundWriteIsPartOfTheNextCommit(t *testing.T) {
	self, store := statetest.NewCA().Gateway("gw", "one").Identity()
	store.Full.Store(true)
	if self.SaveOrRetry(file("a", "1")) == nil || self.Flush() == nil || len(self.Unsaved()) == 0 {
		t.Error("a full disk is not reported")
	}
	store.Full.Store(false)
	statetest.Must(0, self.SaveSigned(file("b", "1")))
	if got := contents(store); got != "a=1 b=1 c= " {
		t.Errorf("on disk: %q", got)
	}
}

func TestSequenceNumbersAreNotReusedWithAFullDisk(t *testing.T) {
	store, last := new(statetest.Store), uint64(0)
	for run := range 3 {
		n := statetest.Must(statetest.Must(state.OpenSequence(store)).Take(1))
		if n <= last {
			t.Errorf("run %d: %d after %d", run, n, last)
		}
		last = n
		store.Full.Store(true)
		time.Sleep(time.Millisecond) // a restart takes longer
	}
}

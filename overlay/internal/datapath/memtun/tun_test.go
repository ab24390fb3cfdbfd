package memtun

import (
	"testing"
)

func TestTUNDropsWhatItCannotHold(t *testing.T) {
	tap := New(1280, nil)
	if tap.Inject(make([]byte, 1281)) {
		t.Error("a packet larger than the MTU is taken")
	}
	for i := range tunQueue {
		if !tap.Inject(make([]byte, 1280)) {
			t.Fatalf("packet %d is not taken", i)
		}
	}
	if tap.Inject(make([]byte, 1280)) {
		t.Error("a packet beyond the queue is taken")
	}
	if err := tap.Close(); err != nil {
		t.Error(err)
	}
}

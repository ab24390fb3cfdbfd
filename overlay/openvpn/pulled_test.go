package openvpn

import (
	"slices"
	"testing"
)

func TestPulledOptionsAreJoinedUpToALimit(t *testing.T) {
	var p pulledOptions
	if all, complete := p.add([]string{"a", "push-continuation 2"}); complete {
		t.Errorf("the first text gives %q", all)
	}
	if all, _ := p.add([]string{"b", "push-continuation 1"}); !slices.Equal(all, []string{"a", "b"}) {
		t.Errorf("the last text gives %q", all)
	}
	var replies [][]string
	for range 2 * maxPulled {
		if all, complete := p.add([]string{"c", "push-continuation 2"}); complete {
			replies = append(replies, all)
		}
	}
	if len(replies) != 1 || !slices.Contains(replies[0], "push-continuation 2") || len(p) > maxPulled+1 {
		t.Errorf("an endless reply gives %d replies, and keeps %d options", len(replies), len(p))
	}
}

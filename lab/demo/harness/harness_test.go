package harness

import (
	"fmt"
	"strings"
	"testing"
)

func TestBudgetIsAlwaysPrintedAndFailsOnlyInMakeTiming(t *testing.T) {
	for _, tt := range []struct {
		timing string
		got    int
		fails  bool
	}{{"", 3, false}, {"1", 2, false}, {"1", 3, true}} {
		t.Setenv("PLANETMESH_TIMING", tt.timing)
		var out strings.Builder
		err := Budget(&out, "gap", tt.got, 2)
		if (err != nil) != tt.fails || out.String() != fmt.Sprintf("budget: gap: %d (at most 2)\n", tt.got) {
			t.Errorf("%+v: printed %q, error %v", tt, out.String(), err)
		}
	}
}

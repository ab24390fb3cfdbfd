package schedule

import (
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"
)

func TestShrinkKeepsOnlyTheStepsThatFail(t *testing.T) {
	var s Schedule
	for i := range 60 {
		s.Steps = append(s.Steps, Step{Op: Start, At: i})
	}
	s.Steps[7], s.Steps[31], s.Steps[50] = Step{Op: Remove}, Step{Op: Wait, For: 160 * Day}, Step{Op: Heal}
	got := Shrink(s, func(c Schedule) (Schedule, bool) {
		has := func(op Op) bool {
			return slices.ContainsFunc(c.Steps, func(s Step) bool { return s.Op == op && (op != Wait || s.For > 31*Day) })
		}
		return c, has(Remove) && has(Wait) && has(Heal)
	})
	if diff := cmp.Diff([]Step{{Op: Remove}, {Op: Wait, For: 40 * Day}, {Op: Heal}}, got.Steps); diff != "" {
		t.Errorf("-want +got:\n%s", diff)
	}
}

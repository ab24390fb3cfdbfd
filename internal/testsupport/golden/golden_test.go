package golden

import (
	"os"
	"testing"
)

// recorder notes a failure instead of failing the test.
type recorder struct {
	testing.TB
	failed bool
}

func (r *recorder) Error(...any)          { r.failed = true }
func (r *recorder) Errorf(string, ...any) { r.failed = true }

func TestCheckComparesAndUpdates(t *testing.T) {
	t.Chdir(t.TempDir())
	if err := os.Mkdir("testdata", 0o755); err != nil {
		t.Fatal(err)
	}
	defer func(was bool) { *update = was }(*update)
	for _, step := range []struct {
		name, got     string
		update, fails bool
	}{
		{name: "missing file", got: "a\n", fails: true},
		{name: "update", got: "a\n", update: true},
		{name: "equal", got: "a\n"},
		{name: "different", got: "b\n", fails: true},
		{name: "a failure leaves the file alone", got: "a\n"},
	} {
		*update = step.update
		r := &recorder{TB: t}
		if Check(r, "out.golden", step.got); r.failed != step.fails {
			t.Errorf("%s: failed = %v, want %v", step.name, r.failed, step.fails)
		}
	}
}

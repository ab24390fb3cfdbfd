//go:build integration

package main

import (
	"os"
	"strings"
	"testing"
	"testing/fstest"
)

func TestFailureOfOneRunIsReported(t *testing.T) {
	t.Chdir(t.TempDir())
	err := os.CopyFS(".", fstest.MapFS{
		"go.mod": {Data: []byte("module sample\n\ngo 1.26\n")},
		"flaky/flaky_test.go": {Data: []byte(`package flaky
import ("os"; "testing"; "time")
func TestFirstRunFails(t *testing.T) {
	time.Sleep(0)
	if os.Mkdir("ran", 0o700) == nil { t.Error("the first run") }
}`)},
	})
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range [][]string{
		{"the first run", "flaky TestFirstRunFails failed in 1 of 3 runs\nflakes: packages 1, runs of each 3, failed 1\n"},
		{"flakes: packages 1, runs of each 3, failed 0\n"},
	} {
		var out strings.Builder
		err := run(t.Context(), &out, options{runs: 3, loops: 1, parallel: 2}, false, []string{"./..."})
		if (err != nil) != (len(want) > 1) || !strings.Contains(out.String(), want[0]) || !strings.HasSuffix(out.String(), want[len(want)-1]) {
			t.Errorf("error %v, want %q in:\n%s", err, want, &out)
		}
	}
}

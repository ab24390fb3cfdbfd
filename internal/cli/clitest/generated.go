package clitest

import (
	"os"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
)

// Output fails if file is not what the program prints for some arguments. With update it rewrites the file instead.
func Output(t *testing.T, root *cobra.Command, args, file string, update bool) {
	t.Helper()
	var out strings.Builder
	std := cli.Std{In: strings.NewReader(""), Out: &out, Err: t.Output()}
	if code := cli.Main(t.Context(), root, strings.Fields(args), std); code != cli.ExitDone {
		t.Fatalf("%s %s: exit code %d", root.Name(), args, code)
	}
	Generated(t, file, out.String(), update)
}

// Generated fails if file has another text than want. With update it rewrites the file instead.
func Generated(t *testing.T, file, want string, update bool) {
	t.Helper()
	if update {
		if err := os.WriteFile(file, []byte(want), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	got, err := os.ReadFile(file)
	if err != nil {
		t.Fatalf("%v; to generate the file, run this test with -update", err)
	}
	if diff := cmp.Diff(string(got), want); diff != "" {
		t.Errorf("%s is stale; to regenerate the file, run this test with -update\n(-file +code)\n%s", file, diff)
	}
}

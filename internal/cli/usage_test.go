package cli

import (
	"strings"
	"testing"

	"github.com/spf13/cobra"
)

// firstLine runs a program with the one command cmd, and returns the exit code and the first line of the output.
func firstLine(t *testing.T, cmd *cobra.Command, args string) (int, string) {
	root := &cobra.Command{Use: "tool"}
	root.AddCommand(cmd)
	var out strings.Builder
	code := Main(t.Context(), root, strings.Fields(cmd.Name()+" "+args), Std{In: strings.NewReader(""), Out: &out, Err: &out})
	line, _, _ := strings.Cut(out.String(), "\n")
	return code, line
}

func TestUsageErrorsNameArgumentsAndFlags(t *testing.T) {
	for _, tt := range []struct {
		use        string
		count      cobra.PositionalArgs
		args, want string
	}{
		{"join TICKET", cobra.ExactArgs(1), "", "missing TICKET; usage: tool join TICKET"},
		{"join TICKET", cobra.ExactArgs(1), "pm1-a secret", "1 argument too many; usage: tool join TICKET"},
		{"test SRC DST PROTO [PORT]", cobra.RangeArgs(3, 4), "a", "missing DST and PROTO; usage: tool test SRC DST PROTO [PORT]"},
		{"ping SITE [N]", cobra.RangeArgs(1, 2), "a b c d", "2 arguments too many; usage: tool ping SITE [N]"},
		{"init HOST...", cobra.MinimumNArgs(1), "--site", "missing HOST...; usage: tool init HOST..."},
		{"check [FILE]", cobra.MaximumNArgs(1), "a b", "1 argument too many; usage: tool check [FILE]"},
		{"check [-f FILE]", cobra.NoArgs, "cluster.yaml", "1 argument too many; usage: tool check [-f FILE]"},
		{"ticket", cobra.NoArgs, "", "missing --site or --org"},
		{"ticket", cobra.NoArgs, "--org", "missing --range; --org and --range must be used together"},
		{"ticket", cobra.NoArgs, "--org --range --site", "--org and --site cannot be used together"},
	} {
		cmd := &cobra.Command{Use: tt.use, Args: tt.count, Run: func(*cobra.Command, []string) {}}
		for _, name := range []string{"site", "org", "range"} {
			cmd.Flags().Bool(name, false, "")
		}
		cmd.MarkFlagsOneRequired("site", "org")
		cmd.MarkFlagsMutuallyExclusive("site", "org")
		cmd.MarkFlagsRequiredTogether("org", "range")
		if code, got := firstLine(t, cmd, tt.args); code != ExitUsage || got != "error: "+tt.want {
			t.Errorf("%s with %q: got %d, %q; want %q", tt.use, tt.args, code, got, tt.want)
		}
	}
}

func TestOutAndOutputAreOneFlag(t *testing.T) {
	for _, declared := range []string{"out", "output"} {
		for _, args := range []string{"--out file", "--output file", "--out=file", "--output=file"} {
			cmd := &cobra.Command{Use: "save", Run: func(cmd *cobra.Command, _ []string) { cmd.Println(cmd.Flag(declared).Value) }}
			cmd.Flags().String(declared, "", "")
			cmd.MarkFlagsOneRequired(declared)
			if code, got := firstLine(t, cmd, args); code != ExitDone || got != "file" {
				t.Errorf("%s for --%s: got %d, %q", args, declared, code, got)
			}
		}
	}
}

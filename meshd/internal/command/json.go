package command

import (
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/text/textfmt"
)

// withJSON adds the flag --json, for printResult, to a command.
func withJSON(cmd *cobra.Command) *cobra.Command {
	cmd.Flags().Bool("json", false, "print JSON")
	return cmd
}

func wantsJSON(cmd *cobra.Command) bool {
	wanted, _ := cmd.Flags().GetBool("json") // false without the flag
	return wanted
}

// printResult prints the result of a command: as JSON with --json, else through printText.
func printResult[T any](cmd *cobra.Command, result T, printText func(w io.Writer, result T, colour bool)) error {
	if !wantsJSON(cmd) {
		printText(cmd.OutOrStdout(), result, coloured(cmd))
		return nil
	}
	return printJSON(cmd.OutOrStdout(), result)
}

// printJSON prints v as JSON. It returns only encoding errors, because cli.Main reports a failed write.
func printJSON(w io.Writer, v any) error {
	var b strings.Builder
	err := textfmt.PrintJSON(&b, v)
	fmt.Fprint(w, b.String())
	return err
}

// querying makes cmd a command that gets one result from the daemon and prints it. It adds --json and --run.
func querying[T any](cmd *cobra.Command, get func(cmd *cobra.Command, p *paths, args []string) (T, error), printText func(io.Writer, T, bool)) *cobra.Command {
	p := new(paths)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		result, err := get(cmd, p, args)
		if err != nil {
			return explain(err, p)
		}
		return printResult(cmd, result, printText)
	}
	p.addRun(cmd)
	return withJSON(cmd)
}

package command

import (
	"cmp"
	"fmt"
	"io"
	"regexp"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/diagnostics/inputerr"
	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/internal/text/yamldoc"
	"github.com/planetmesh/planetmesh/meshd/internal/imported"
)

// An import converts the configuration of other software to a configuration of meshd, and to the key files that belong
// beside it (imported.Result). The import commands share the functions below. Their notes go to standard error, so that
// standard output has only the configuration.

// emitImported writes the result of an import to the file output, or else to standard output.
func emitImported(cmd *cobra.Command, output string, im *imported.Result) error {
	notes := cmd.ErrOrStderr()
	if output == "" {
		fmt.Fprintf(cmd.OutOrStdout(), "%s%s", yamldoc.Modeline("meshd"), im.Config)
		for _, f := range im.Files {
			fmt.Fprintf(notes, "note: %v is in the router's configuration; -o FILE writes it beside FILE\n", f)
		}
	} else if err := writeImported(notes, output, im); err != nil {
		return err
	}
	printMissing(notes, im)
	return nil
}

// writeImported writes all files or none. It overwrites nothing.
func writeImported(notes io.Writer, output string, im *imported.Result) error {
	var keys []newFile
	for _, f := range im.Files {
		keys = append(keys, newFile{f.Name, f.Data})
	}
	return writeConfig(notes, output, im.Config, keys)
}

// printMissing names the files that an imported configuration needs, and that the user must still provide.
func printMissing(notes io.Writer, im *imported.Result) {
	for _, m := range im.Missing {
		fmt.Fprintf(notes, "note: %s is needed beside the configuration (mode 0600): %s\n", m.Name, oneLine(m.From))
	}
}

func printImportMessages(w io.Writer, label, file string, messages inputerr.List) {
	for _, m := range messages {
		fmt.Fprintf(w, "%s: %s: %s", label, m.Place(oneLine(cmp.Or(m.File, file))), oneLine(m.Problem))
		if m.Fix != "" {
			fmt.Fprintf(w, " (%s)", oneLine(m.Fix))
		}
		fmt.Fprintln(w)
	}
}

// printIgnored lists in one line the settings that were understood, and need no counterpart in the configuration.
// Each setting is followed by its line numbers.
func printIgnored(w io.Writer, file string, im *imported.Result) {
	var order []string
	lines := make(map[string][]string)
	for _, p := range im.Passed {
		if lines[p.What] == nil {
			order = append(order, p.What)
		}
		lines[p.What] = append(lines[p.What], strconv.Itoa(p.Line))
	}
	for i, what := range order {
		all := lines[what]
		// Up to five line numbers are shown in full. A longer list is cut to four.
		shown := len(all)
		if shown > 5 {
			shown = 4
		}
		order[i] = fmt.Sprintf("%s (%s)", what, textfmt.Abbreviate(all, shown, ", ", ", "))
	}
	if len(order) > 0 {
		fmt.Fprintf(w, "note: %s: these change nothing at the gateway's end (lines): %s\n", file, oneLine(strings.Join(order, ", ")))
	}
}

// withoutLines returns the errors of a generated configuration without their line numbers, which the user cannot look up.
func withoutLines(err error) string {
	return regexp.MustCompile(`(?m)^generated configuration(:\d+)?: `).ReplaceAllString(err.Error(), "")
}

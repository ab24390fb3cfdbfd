package command

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/diagnostics/inputerr"
	"github.com/planetmesh/planetmesh/internal/text/plaintext"
	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/internal/text/yamldoc"
	"github.com/planetmesh/planetmesh/meshd/internal/imported"
	"github.com/planetmesh/planetmesh/meshd/internal/vyos"
)

// importRouter is meshd vyos --import. It converts a router's configuration to a configuration of meshd.
func (v *vyosCommand) importRouter(cmd *cobra.Command) error {
	text, err := v.readRouter(cmd)
	if err != nil {
		return err
	}
	o := vyos.ImportOptions{Version: v.release, Router: v.router, Prefixes: v.prefixes, Now: time.Now(), File: v.importFile}
	if len(v.interfaces) > 0 {
		o.Interface = v.interfaces[0]
	}
	im, err := vyos.Import(text, o)
	notes := cmd.ErrOrStderr()
	printImportMessages(notes, "warning", v.importFile, im.Warnings)
	printIgnored(notes, v.importFile, &im.Result)
	switch {
	case errors.Is(err, vyos.ErrNoCommands):
		return cli.Hint(fmt.Errorf("%s: %w", v.importFile, err), "on the router: show configuration commands; or a copy of /config/config.boot, or the .ovpn file of another router")
	case err != nil:
		return cli.Hint(fmt.Errorf("%s: %w", v.importFile, err), "see the warnings; the relevant part of a router's configuration is \"interfaces openvpn\"")
	}
	return emitImported(cmd, v.output, &im.Result)
}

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

// printMissing names the files that an imported configuration needs, and that the user must still provide.
func printMissing(notes io.Writer, im *imported.Result) {
	for _, m := range im.Missing {
		fmt.Fprintf(notes, "note: %s is needed beside the configuration (mode 0600): %s\n", m.Name, oneLine(m.From))
	}
}

func (v *vyosCommand) readRouter(cmd *cobra.Command) (string, error) {
	text, err := readInput(cmd, v.importFile, imported.MaxSize)
	if _, large := errors.AsType[*plaintext.SizeError](err); large {
		return "", cli.Hint(fmt.Errorf("read the router's configuration: %w", err),
			"remove the unrelated sections: grep -vE '^set (firewall|nat|policy) ' FILE > SMALLER")
	}
	if err != nil {
		return "", fmt.Errorf("read the router's configuration: %w", err)
	}
	return string(text), nil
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

// oneLine replaces control characters.
func oneLine(s string) string { return text(s).text }

// writeImported writes all files or none. It overwrites nothing.
func writeImported(notes io.Writer, output string, im *imported.Result) error {
	var keys []newFile
	for _, f := range im.Files {
		keys = append(keys, newFile{f.Name, f.Data})
	}
	return writeConfig(notes, output, im.Config, keys)
}

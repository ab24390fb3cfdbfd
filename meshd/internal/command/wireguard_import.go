package command

import (
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/diagnostics/inputerr"
	"github.com/planetmesh/planetmesh/internal/text/yamldoc"
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/meshd/internal/wgpeer"
)

// maxImportErrors bounds the output for a file of another kind, in which every line is an error.
const maxImportErrors = 20

// importQuick converts a wg-quick file to a configuration.
func (w *wireguardCommand) importQuick(cmd *cobra.Command) error {
	text, err := readInput(cmd, w.importFile, wgpeer.MaxSize)
	if err != nil {
		return fmt.Errorf("read the wg-quick file: %w", err)
	}
	im, err := wgpeer.Import(string(text), wgpeer.Options{File: w.importFile, Prefixes: w.prefixes})
	notes := cmd.ErrOrStderr()
	if errs, ok := errors.AsType[inputerr.List](err); ok {
		var all []error
		for _, f := range errs[:min(len(errs), maxImportErrors)] {
			all = append(all, cli.Hint(fmt.Errorf("%s: %w", f.Place(w.importFile), f), f.Fix))
		}
		if more := len(errs) - maxImportErrors; more > 0 {
			all = append(all, fmt.Errorf("%s has %d more errors; is it a wg-quick file?", w.importFile, more))
		}
		return errors.Join(all...)
	}
	if err != nil {
		return err
	}
	if _, err := conf.Parse("generated configuration", im.Config); err != nil {
		return cli.Hint(fmt.Errorf("%s gives an invalid configuration; nothing was written:\n%s", w.importFile, withoutLines(err)), "change these peers in "+w.importFile)
	}
	for _, f := range im.Notes {
		fmt.Fprintf(notes, "note: %s: %s: %s\n", f.Place(w.importFile), oneLine(f.Problem), oneLine(f.Fix))
	}
	if w.output == "" {
		fmt.Fprintf(cmd.OutOrStdout(), "%s%s", yamldoc.Modeline("meshd"), im.Config)
		for _, k := range im.Keys {
			fmt.Fprintf(notes, "note: the key %s is in the file; -o FILE writes it beside FILE\n", k.Name)
		}
		return nil
	}
	keys := make([]newFile, len(im.Keys))
	for i, k := range im.Keys {
		keys[i] = newFile{k.Name, k.Data()}
	}
	return writeConfig(notes, w.output, im.Config, keys)
}

package command

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/cluster"
	"github.com/planetmesh/planetmesh/kubeinit/internal/output/report"
	"github.com/planetmesh/planetmesh/kubeinit/internal/output/ui"
)

// console connects an operation to the streams and the environment of a command.
func console(cmd *cobra.Command) cluster.Console {
	std := cli.StdOf(cmd)
	asJSON, _ := cmd.Flags().GetBool("json") // false if the command lacks the flag
	return cluster.Console{
		Command:  cmd.CommandPath(),
		Env:      std.Env,
		Out:      cmd.OutOrStdout(),
		Warn:     func(text string) { fmt.Fprintln(std.Err, "warning: "+text) },
		NewView:  func(inv *inventory.Inventory) *ui.View { return newView(std, inv, asJSON) },
		Terminal: cli.IsTerminal(std.In),
		Confirm:  func(question, hint string) error { return askYes(cmd, question, hint) },
		Connect: func(inv *inventory.Inventory) (map[string]host.Host, func() error, error) {
			return host.FromInventory(inv, host.UserOf(std))
		},
	}
}

// newView returns the view that shows the events of a run on standard output.
func newView(std cli.Std, inv *inventory.Inventory, asJSON bool) *ui.View {
	o := ui.For(std.Out, std.Env, asJSON)
	for _, h := range inv.Hosts {
		o.Hosts = append(o.Hosts, h.Name)
	}
	return ui.New(std.Out, o)
}

// askYes fails unless the user answers yes. hint says what to type if there is no terminal.
func askYes(cmd *cobra.Command, question, hint string) error {
	std := cli.StdOf(cmd)
	if !cli.IsTerminal(std.In) {
		return cli.Usage(cli.Hint(errors.New("cannot ask for confirmation: standard input is not a terminal"), hint))
	}
	fmt.Fprint(cmd.ErrOrStderr(), question+" [y/N] ")
	answer, err := bufio.NewReader(std.In).ReadString('\n')
	if err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	if a := strings.ToLower(strings.TrimSpace(answer)); a != "y" && a != "yes" {
		return errors.New("nothing was changed")
	}
	return nil
}

// orDash returns the text of a table cell: a dash for an empty s, and otherwise s with its control characters replaced.
func orDash(s string) string {
	if s == "" {
		return "–"
	}
	return string(report.New(s))
}

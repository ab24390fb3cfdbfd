// Package command is the command line of meshd: flags, prompts and output. Each command is in the file of its name.
//
// Most commands call the running daemon through its control socket (package ctl). They share these helpers:
//   - querying (json.go) builds a command that gets one result and prints it as text or JSON.
//   - changing (change.go) builds an irreversible command. A function such as checkLeave makes all checks and returns
//     a change, which is then previewed, confirmed, carried out and verified.
//   - target (target.go) is the running gateway, with its status at the start of the command.
//   - paths (paths.go) holds the flags --config, --state and --run.
//   - explain (hints.go) adds a hint to an error. The hint tells the user what to do next.
//   - when (output.go) returns a text if a condition holds, and "" otherwise.
//   - abbreviate (output.go) joins names for a message, and printable replaces control characters in text from other machines.
//   - text and styled (table.go) return a cell of a table. A column whose title begins with ">" is aligned to the right.
package command

import (
	"context"
	"io"
	"os"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/version"
)

// Main runs the command that the arguments of the process name, and exits.
func Main() {
	ctx, stop := cli.Signals(context.Background())
	defer stop()
	os.Exit(run(ctx, os.Args[1:], os.Environ(), os.Stdin, os.Stdout, os.Stderr))
}

// run is the whole program without its process. It returns the exit code.
func run(ctx context.Context, args, env []string, stdin io.Reader, stdout, stderr io.Writer) int {
	return cli.Main(ctx, newRoot(), args, cli.Std{In: stdin, Out: stdout, Err: stderr, Env: env})
}

func newRoot() *cobra.Command {
	root := &cobra.Command{
		Use:   "meshd",
		Short: "Connect the LANs of many sites in a mesh VPN on WireGuard",
		Long: `Meshd is a site-to-site mesh VPN on WireGuard. It connects the LANs of many sites without a central
server.

One site creates the mesh; every other site joins it with a ticket:

  site 10$ meshd init --mesh acme --site 10 --prefix 192.168.10.0/24
  site 10$ meshd run &
  site 10$ meshd ticket --site 20 --prefix 192.168.20.0/24
  site 20$ meshd join -
  site 20$ meshd run &

Commands that print data take --json. In place of a file, "-" is standard input. Durations take days,
as in 7d.

Hints name pages of the manual, such as docs/nat.md. The packages install these pages below
/usr/share/doc/meshd, and https://github.com/planetmesh/planetmesh has them too.

Tab completion in bash (other shells: meshd completion --help):

  source <(meshd completion bash)

Exit codes: 0 success, 1 failure, 2 wrong command line, 3 check or doctor found problems, or plan
found a difference.`,
		Version: version.String(),
	}
	group := func(title string, commands ...*cobra.Command) {
		root.AddGroup(&cobra.Group{ID: title, Title: title + ":"})
		for _, cmd := range commands {
			cmd.GroupID = title
		}
		root.AddCommand(commands...)
	}
	group("Set up and run a gateway", newInit(), newTicket(), newJoin(), newRun(), newCheck(), newSchema(), newReload(),
		newUnit(), newBackup(), newRestore(), newKillSwitch(), newCleanup())
	group("Monitor and troubleshoot", newStatus(), newDoctor(), newHealth(), withList(newRoutes), withList(newNames),
		withList(newMatrix), newPing(), newConnect(), withList(newEvents), newBugreport(), newVersion())
	group("Routing, failover and access control", newRouteSet(), newDrain(), newPolicy())
	group("The organisation as a file", newExport(), newPlan(), newApply())
	group("Membership", withList(newTickets), withList(newGrants), withList(newOrganisations), withList(newKey), newRemove(), newReplace(), newLeave())
	group("Certificate authority and keys", newIssuer(), newAuthority(), newCertificate(), newRotate(), newRecover())
	group("Attach routers and devices", newOpenVPN(), newVyOS(), newWireGuard())
	group("WAN emulation", newImpair(), newRecord(), newPlanet())
	addSpellings(root)
	return root
}

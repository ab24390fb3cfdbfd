// Package cli has the command-line behaviour that meshd and kubeinit share: exit codes, the printing of errors and
// hints, the handling of signals, and the detection of terminals.
//
// A program's main function is then:
//
//	func main() {
//		ctx, stop := cli.Signals(context.Background())
//		defer stop()
//		os.Exit(cli.Main(ctx, newRoot(), os.Args[1:], cli.OS()))
//	}
//
// Commands return errors and print none. An error that has a known fix says so:
//
//	return cli.Hint(err, "meshd init --state "+dir)
//
// A command marks the result of a failed check with Faults, and a wrong argument with Usage.
package cli

package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// Std is what a command sees of its process. Every field must be set; OS fills them from the real process.
type Std struct {
	In  io.Reader
	Out io.Writer // results
	Err io.Writer // errors, hints, progress
	Env []string  // NAME=value, as os.Environ gives it; of several entries with the same name, the last wins
}

// OS is the Std of the running process.
func OS() Std {
	return Std{In: os.Stdin, Out: os.Stdout, Err: os.Stderr, Env: os.Environ()}
}

// Getenv is the value of a variable in s.Env, and "" if it is not set.
func (s Std) Getenv(name string) string {
	for _, kv := range slices.Backward(s.Env) {
		if key, value, ok := strings.Cut(kv, "="); ok && key == name {
			return value
		}
	}
	return ""
}

// Main runs the command that args (without the program's name) select below root, prints its error and hints to
// std.Err, and returns the exit code.
//
// A mistake that is found before a command runs (flags, arguments, an unknown or missing subcommand) gives exit code 2
// and a hint at --help. Otherwise the command's error decides the exit code; see ExitCode. If ctx was cancelled and the
// command returned context.Canceled, the error line names the cause of the cancellation.
//
// Commands may ignore errors of writing to std.Out. Main reports the first such error if the command itself succeeded.
//
// Every duration flag takes days, see textfmt.ParseDuration. The flags --out and --output are the same flag.
//
// Main changes root (streams, error handling, wrapped run functions and flags), so a root can be used only once.
// Commands get std from StdOf.
func Main(ctx context.Context, root *cobra.Command, args []string, std Std) int {
	// A Windows console interprets escape sequences only on request. The deferred calls restore its mode.
	defer enableEscapes(std.Out)()
	defer enableEscapes(std.Err)()
	out := &output{w: std.Out}
	std.Out = out
	root.SetIn(std.In)
	root.SetOut(std.Out)
	root.SetErr(std.Err)
	root.SetArgs(append([]string{}, args...)) // not nil: cobra would take os.Args
	// Main prints the errors and the suggestions itself.
	root.SilenceErrors, root.SilenceUsage, root.DisableSuggestions = true, true, true
	ctx = context.WithValue(ctx, stdKey{}, std)

	err := execute(ctx, root)
	if err == nil {
		err = out.failure()
	}
	if cause := context.Cause(ctx); cause != nil && errors.Is(err, context.Canceled) {
		err = fmt.Errorf("interrupted: %w", cause)
	}
	Print(std.Err, err)
	return ExitCode(err)
}

type stdKey struct{}

// StdOf returns the Std that Main was given. For a command that does not run under Main, StdOf returns OS().
func StdOf(cmd *cobra.Command) Std {
	if ctx := cmd.Context(); ctx != nil {
		if std, ok := ctx.Value(stdKey{}).(Std); ok {
			return std
		}
	}
	return OS()
}

// output wraps standard output and records the first write error, so that commands need not check every print. A full
// disk behind "meshd status > file" is then a failure. output is safe for concurrent use if w is.
type output struct {
	w     io.Writer
	first atomic.Pointer[error] // the first write error
}

func (o *output) Write(p []byte) (int, error) {
	n, err := o.w.Write(p)
	if err != nil {
		o.first.CompareAndSwap(nil, &err)
	}
	return n, err
}

// Fd returns the descriptor of the wrapped writer, for IsTerminal. If the writer is no file, the descriptor is invalid.
func (o *output) Fd() uintptr {
	if f, ok := o.w.(interface{ Fd() uintptr }); ok {
		return f.Fd()
	}
	return ^uintptr(0)
}

func (o *output) failure() error {
	if err := o.first.Load(); err != nil {
		return fmt.Errorf("write standard output: %w", *err)
	}
	return nil
}

// execute adapts the tree of commands to the rules of Main, and runs the selected command.
//
// Cobra returns its own errors, such as an unknown flag, in the same way as the error of a command. execute therefore
// records whether the command's code has failed. Any other error is from cobra, and becomes a usage error.
func execute(ctx context.Context, root *cobra.Command) error {
	requireSubcommand(root)
	AcceptDays(root)
	acceptOutAndOutput(root)
	root.SetUsageFunc(withPlainSwitches(withoutBareGroups(root.UsageFunc())))
	commandFailed := false
	watchHooks(root, &commandFailed)
	cmd, err := root.ExecuteContextC(ctx)
	if err == nil || commandFailed {
		return err
	}
	return usageError(cmd, err)
}

// withoutBareGroups wraps cobra's usage function, so that the usage text does not offer to run a group of commands
// without a subcommand. Cobra would offer that, because requireSubcommand makes groups runnable. A usage template could
// do the same, but it would make the linker keep every exported method.
func withoutBareGroups(usage func(*cobra.Command) error) func(*cobra.Command) error {
	return func(cmd *cobra.Command) error {
		if cmd.HasAvailableSubCommands() {
			run, runE := cmd.Run, cmd.RunE
			cmd.Run, cmd.RunE = nil, nil
			defer func() { cmd.Run, cmd.RunE = run, runE }()
		}
		return usage(cmd)
	}
}

// withPlainSwitches wraps cobra's usage function, so that a switch appears as --json and not as --json[=true|false].
// pflag adds that suffix to values with the method IsBoolFlag, which the embedding hides.
func withPlainSwitches(usage func(*cobra.Command) error) func(*cobra.Command) error {
	return func(cmd *cobra.Command) error {
		cmd.Flags().VisitAll(func(f *pflag.Flag) {
			if f.Value.Type() == "bool" {
				f.Value = struct{ pflag.Value }{f.Value}
			}
		})
		return usage(cmd)
	}
}

// watchHooks wraps the hooks (RunE, PreRunE and so on) of cmd and its subcommands, so that *failed tells whether a hook
// has returned an error. Hooks without an error result need no wrapping.
func watchHooks(cmd *cobra.Command, failed *bool) {
	watch := func(f *func(*cobra.Command, []string) error) {
		run := *f
		if run == nil {
			return
		}
		*f = func(cmd *cobra.Command, args []string) error {
			err := run(cmd, args)
			*failed = err != nil
			return err
		}
	}
	watch(&cmd.PersistentPreRunE)
	watch(&cmd.PreRunE)
	watch(&cmd.RunE)
	watch(&cmd.PostRunE)
	watch(&cmd.PersistentPostRunE)
	for _, sub := range cmd.Commands() {
		watchHooks(sub, failed)
	}
}

// requireSubcommand makes it a usage error to run a group of commands without a subcommand. Cobra would print the help
// text on standard output and report success, even for an unknown word after the group.
func requireSubcommand(cmd *cobra.Command) {
	for _, sub := range cmd.Commands() {
		requireSubcommand(sub)
	}
	if !cmd.HasSubCommands() || cmd.Runnable() {
		return
	}
	cmd.Args = func(cmd *cobra.Command, args []string) error {
		if len(args) > 0 {
			return fmt.Errorf("unknown command %q for %q", args[0], cmd.CommandPath())
		}
		return fmt.Errorf("%s needs a command", cmd.CommandPath())
	}
	// Cobra checks the arguments of runnable commands only. Args refuses every command line, so RunE never runs.
	cmd.RunE = func(cmd *cobra.Command, _ []string) error { return cmd.Help() }
}

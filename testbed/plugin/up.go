package plugin

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/testbed/planetapi"
	"github.com/planetmesh/planetmesh/testbed/plugin/backend/local"
	"github.com/planetmesh/planetmesh/testbed/plugin/kubectl"
	"github.com/planetmesh/planetmesh/testbed/plugin/live"
	"github.com/planetmesh/planetmesh/testbed/plugin/runner"
)

// planet up returns when the pods are ready, but a process must stay to keep the pods running. So the command starts
// itself again in the background (detach). That child runs the experiment (up), and listens on a Unix socket for commands
// such as planet exec and planet down (package live).

func newUp(c *connection) *cobra.Command {
	f := runFlags{streams: planetapi.MaxPods} // no limit: a local pod needs no kubectl process for its stream
	var foreground bool
	cmd := &cobra.Command{
		Use:   "up FILE|ARCHIVE",
		Short: "Start the network and the pods of an experiment on this machine, and leave them running",
		Long: `Start the network and the pods of an experiment on this machine, with the first value of each parameter. The command
returns when the pods are ready. Nothing is measured or kept, and the events of the file wait for the command event.
If a program crashes, the pods stay for the command exec, and the exit code is 3.`,
		Example: `  kubectl planet up raft.yaml --set pods=3
  kubectl planet exec raft-0
  kubectl planet event kill raft-0 --for 10s
  kubectl planet down`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			switch {
			case c.options != kubectl.Options{}:
				return cli.Usage(cli.Hint(errors.New("up runs the pods on this machine"), onACluster))
			case foreground:
				return up(cmd, args[0], f)
			}
			return detach(cmd)
		},
	}
	flags := cmd.Flags()
	flags.StringArrayVar(&f.set, "set", nil, "the value of a parameter: `NAME=VALUE`")
	flags.BoolVar(&f.allowHost, "allow-host", false, "let an archive see your own programs, and with $(planet.host) the working directory")
	flags.StringToStringVar(&f.images.paths, "image", nil, "take an image of spec.images from another path: `NAME=PATH`")
	flags.BoolVar(&foreground, "foreground", false, "do not return; Ctrl-C ends the experiment")
	return cmd
}

// detachedVariable is set for the process that detach starts. detach writes one byte to the standard input of that
// process when it tells the user that the pods are up. If the input ends without that byte, the process ends the experiment.
const detachedVariable = "PLANET_DETACHED"

// crashedPods is part of the line that up prints if programs have crashed. detach recognises the crash by this text.
const crashedPods = ", but the program has crashed in "

// detach runs the command again with --foreground, in a session of its own. That child prints one line to standard
// output when the pods are up. detach passes the line to the user and returns, and the child goes on running.
func detach(cmd *cobra.Command) error {
	program, err := os.Executable()
	if err != nil {
		return err
	}
	// The program's file may have been replaced, or be in a directory that the user cannot search.
	if _, err := os.Stat("/proc/self/exe"); err == nil {
		program = "/proc/self/exe"
	}
	child := exec.Command(program)
	at := slices.Index(os.Args, "up") + 1 // the flag goes right after the name of the command
	child.Args = slices.Concat(os.Args[:at], []string{"--foreground"}, os.Args[at:])
	child.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	child.Stderr = &lockedWriter{w: cmd.ErrOrStderr()} // through a pipe, so that the child does not keep the user's file open
	child.WaitDelay = time.Minute
	child.Env = append(os.Environ(), detachedVariable+"=1")
	confirmation, err := child.StdinPipe()
	if err != nil {
		return err
	}
	out, err := child.StdoutPipe()
	if err != nil {
		return err
	}
	if err := child.Start(); err != nil {
		return err
	}
	defer context.AfterFunc(cmd.Context(), func() { _ = child.Process.Signal(syscall.SIGTERM) })()
	if line, err := bufio.NewReader(out).ReadString('\n'); err == nil { // the pods are up
		if _, err := fmt.Fprintln(confirmation); err != nil {
			return fmt.Errorf("the experiment has ended: %w", err)
		}
		_, err = fmt.Fprint(cmd.OutOrStdout(), line)
		if err == nil && strings.Contains(line, crashedPods) {
			return cli.Faults(cli.Hint(errors.New("not all pods are ready"),
				fmt.Sprintf("%s exec POD opens a shell, and %[1]s event start POD starts the program again", kubectl.PluginName())))
		}
		return err
	}
	_ = child.Wait() // the child has failed, and has printed the reason
	return &cli.Error{Err: errors.New("the experiment is not up"), Code: max(cli.ExitFailed, child.ProcessState.ExitCode())}
}

// up starts the pods of an experiment, and serves commands such as planet exec until planet down or a signal.
func up(cmd *cobra.Command, file string, f runFlags) (err error) {
	if err := local.Isolate(cmd.Context()); err != nil {
		return err
	}
	// detach reads the progress messages, and ends before this process. A later message must not kill this process.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE)
	// The temporary directory of the isolated process is in memory, and ends with the process.
	if f.out, err = os.MkdirTemp("", "up"); err != nil {
		return err
	}
	ctx, down := context.WithCancel(cmd.Context())
	defer down()
	if os.Getenv(detachedVariable) != "" {
		go func() { // ends the experiment if detach is killed before it confirms the start
			if _, err := os.Stdin.Read(make([]byte, 1)); err != nil {
				down()
			}
		}()
	}
	return prepare(cmd, openLocal, file, &f, func(r *runner.Runner, _ *publisher) error {
		name, program := r.Experiment.Name, kubectl.PluginName()
		r.Live, err = live.Listen(local.Caller(), name, live.UpID, down)
		if errors.Is(err, syscall.EADDRINUSE) {
			return cli.Hint(fmt.Errorf("%s is up already", name), program+" down --experiment "+name)
		} else if err != nil {
			return err
		}
		defer r.Live.Close()
		return f.images.run(ctx, r, func() error {
			return r.Up(ctx, func(pods, crashed []string) {
				state := abbreviate(pods)
				if len(crashed) > 0 {
					state += crashedPods + abbreviate(crashed)
				}
				fmt.Fprintf(cmd.OutOrStdout(), "%s is up, with the pods %s; end it with: %s down\n", name, state, program)
			})
		})
	})
}

func newDown() *cobra.Command {
	cmd := &cobra.Command{
		Use: "down", Short: "End an experiment that up has started", Args: cobra.NoArgs,
		Example: "  kubectl planet down",
	}
	return onExperiment(cmd, startedByUp, func(e live.Experiment, _ []string) error {
		if _, err := e.Call(cmd.Context(), live.Request{Operation: live.Down}); err != nil || cmd.Context().Err() != nil {
			return errors.Join(err, context.Cause(cmd.Context()))
		}
		_, err := fmt.Fprintln(cmd.OutOrStdout(), e.Name, "is down")
		return err
	})
}

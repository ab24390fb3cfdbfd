package plugin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/system/outfile"
	"github.com/planetmesh/planetmesh/testbed/planetapi"
	"github.com/planetmesh/planetmesh/testbed/plugin/live"
	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
	"github.com/planetmesh/planetmesh/testbed/plugin/timeline"
	"github.com/planetmesh/planetmesh/testbed/sidecar"
)

// The commands of this file act on an experiment that another process (planet run or planet up) runs on this machine.
// A command sends that process one request over a Unix socket, together with the file descriptors for the data.
// The other process does the work in the pod, and replies at the end. Package live has the protocol.

func addContainerFlag(cmd *cobra.Command, r *live.Request) {
	cmd.Flags().StringVarP(&r.Container, "container", "c", "", "the container's `NAME` (default: the first)")
}

func newExec() *cobra.Command {
	r := live.Request{Operation: live.Exec}
	cmd := &cobra.Command{
		Use:   "exec POD [-- COMMAND...]",
		Short: "Run a shell or a command in a pod of a running experiment",
		Long:  "Run a command in a pod, by default sh, and exit with its exit code. The command gets a terminal if you have one.",
		Example: `  kubectl planet exec raft-0
  kubectl planet exec raft-0 -- cat /planet/peers`,
		Args: cobra.MinimumNArgs(1),
	}
	addContainerFlag(cmd, &r)
	return onExperiment(cmd, anyExperiment, func(e live.Experiment, args []string) (err error) {
		r.Pod, r.Command = args[0], args[1:]
		if len(r.Command) == 0 {
			r.Command = []string{"sh"}
		}
		var reply live.Reply
		std := cli.StdOf(cmd)
		if terminal, ok := std.In.(*os.File); ok && cli.IsTerminal(terminal) && cli.IsTerminal(std.Out) {
			r.Terminal = cmp.Or(std.Getenv("TERM"), "dumb")
			reply, err = e.ExecInTerminal(cmd.Context(), r, terminal, cmd.OutOrStdout())
		} else {
			reply, err = e.Exec(cmd.Context(), r, cmd.InOrStdin(), cmd.OutOrStdout(), cmd.ErrOrStderr())
		}
		if err == nil && reply.ExitCode != 0 {
			return &cli.Error{Err: fmt.Errorf("the command exited with code %d", reply.ExitCode), Code: reply.ExitCode}
		}
		return err
	})
}

func newLogs() *cobra.Command {
	r := live.Request{Operation: live.Logs}
	cmd := &cobra.Command{
		Use: "logs POD", Short: "Print the output of a pod of a running experiment", Args: cobra.ExactArgs(1),
		Example: "  kubectl planet logs raft-0 --follow",
	}
	addContainerFlag(cmd, &r)
	cmd.Flags().BoolVarP(&r.Follow, "follow", "f", false, "go on printing until the run ends")
	return onExperiment(cmd, anyExperiment, func(e live.Experiment, args []string) error {
		r.Pod = args[0]
		_, err := e.Stream(cmd.Context(), r, cmd.OutOrStdout())
		return err
	})
}

func newForward() *cobra.Command {
	cmd := &cobra.Command{
		Use:     "forward POD [LOCAL:]PORT",
		Short:   "Forward a TCP port of 127.0.0.1 to a pod of a running experiment",
		Long:    "Forward a TCP port of 127.0.0.1 to a pod, without any emulated delay, until Ctrl-C. The LOCAL port 0 is any free port.",
		Example: "  kubectl planet forward raft-0 8080:8000",
		Args:    cobra.ExactArgs(2),
	}
	return onExperiment(cmd, anyExperiment, func(e live.Experiment, args []string) error {
		// The argument is LOCAL:PORT, or a single number for both ports.
		first, second, _ := strings.Cut(args[1], ":")
		localPort, localErr := strconv.ParseUint(first, 10, 16)
		podPort, podErr := strconv.ParseUint(cmp.Or(second, first), 10, 16)
		if localErr != nil || podErr != nil || podPort == 0 {
			return cli.Usage(fmt.Errorf("the port %q; want PORT or LOCAL:PORT, such as 8080:80", args[1]))
		}
		// Report a wrong pod name at once, and not only at the first connection.
		if _, err := e.Call(cmd.Context(), live.Request{Operation: live.Find, Pod: args[0]}); err != nil {
			return err
		}
		listener, err := net.ListenTCP("tcp4", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: int(localPort)})
		if err != nil {
			return cli.Hint(err, "choose another local port, as in 0:"+cmp.Or(second, first))
		}
		defer listener.Close()
		fmt.Fprintf(cmd.OutOrStdout(), "forwarding %s to %s:%d\n", listener.Addr(), args[0], podPort)
		request := live.Request{Operation: live.Forward, Pod: args[0], Port: uint16(podPort)}
		return forward(cmd.Context(), e, listener, request, cmd.ErrOrStderr())
	})
}

// forward passes each connection to the experiment, until ctx or the experiment ends.
func forward(ctx context.Context, e live.Experiment, listener *net.TCPListener, r live.Request, errs io.Writer) error {
	warnings := &lockedWriter{w: errs}
	var connections sync.WaitGroup
	defer connections.Wait()
	for ctx.Err() == nil {
		// The deadline lets the loop notice the end of ctx or of the experiment. If the listener is closed, AcceptTCP says so.
		_ = listener.SetDeadline(time.Now().Add(time.Second / 2))
		conn, err := listener.AcceptTCP()
		switch idle := errors.Is(err, os.ErrDeadlineExceeded); {
		case idle && !slices.Contains(live.List(), e):
			return errors.New("the experiment has ended")
		case idle:
			continue
		case err != nil:
			return err
		}
		connections.Go(func() {
			file, err := conn.File()
			_ = conn.Close() // file is a duplicate, which keeps the connection open
			if err == nil {
				_, err = e.Call(ctx, r, file)
			}
			if err != nil {
				fmt.Fprintln(warnings, "warning:", cli.Plain(err.Error()))
			}
		})
	}
	return nil
}

func newCapture() *cobra.Command {
	r := live.Request{Operation: live.Capture}
	var file string
	var duration time.Duration
	cmd := &cobra.Command{
		Use:   "capture POD",
		Short: "Write the packets of a pod of a running experiment as a pcap file",
		Long: `Write the packets between a pod and the other pods as a pcap file, until Ctrl-C. The packets have the times at which the
pod's programs send and receive them, after the emulated delay and loss.`,
		Example: `  kubectl planet capture raft-0 --for 10s -w raft-0.pcap
  kubectl planet capture raft-0 | wireshark -k -i -`,
		Args: cobra.ExactArgs(1),
	}
	cmd.Flags().StringVarP(&file, "write", "w", "-", "the `FILE` to create; - is standard output")
	cmd.Flags().DurationVar(&duration, "for", 0, "end after this `TIME`")
	cmd.Flags().IntVar(&r.SnapLength, "snap-length", manifest.MaxSnapLength, "keep at most `N` bytes of each packet")
	return onExperiment(cmd, anyExperiment, func(e live.Experiment, args []string) (err error) {
		switch {
		case r.SnapLength < manifest.MinSnapLength || r.SnapLength > manifest.MaxSnapLength:
			return cli.Usage(fmt.Errorf("--snap-length: want %d to %d", manifest.MinSnapLength, manifest.MaxSnapLength))
		case duration < 0:
			return cli.Usage(errors.New("--for: want a time such as 10s"))
		case file == "-" && cli.IsTerminal(cli.StdOf(cmd).Out):
			return cli.Usage(cli.Hint(errors.New("standard output is a terminal"), "add -w FILE, or a pipe to wireshark -k -i -"))
		}
		ctx, stop := context.WithCancel(cmd.Context())
		defer stop()
		if duration > 0 {
			defer time.AfterFunc(duration, stop).Stop()
		}
		r.Pod = args[0]
		var reply live.Reply
		write := func(out io.Writer) (err error) {
			reply, err = e.Stream(ctx, r, out)
			return err
		}
		if file == "-" {
			err = write(cmd.OutOrStdout())
		} else {
			err = outfile.Write(file, 0o644, outfile.Never, write)
		}
		if err == nil {
			fmt.Fprintln(cmd.ErrOrStderr(), cli.Plain(reply.Message))
		}
		return err
	})
}

func newEvent() *cobra.Command {
	var event live.Event
	cmd := &cobra.Command{
		Use:   "event INDEX | ACTION PODS",
		Short: "Fire an event in an experiment that up has started",
		Long: `Fire the entry of spec.events with this index, from 0, once and now. Or apply kill, restart, pause, start or partition to
a pod or a workload. The command returns when the event has taken place. A partition without a duration lasts until down.`,
		Example: `  kubectl planet event 0
  kubectl planet event partition raft-0 --for 10s --direction egress`,
		Args: cobra.RangeArgs(1, 2),
	}
	cmd.Flags().DurationVar(&event.For, "for", 0, "undo a kill, pause or partition after this `TIME`")
	cmd.Flags().StringVar((*string)(&event.Direction), "direction", "", "drop only the packets of this `DIRECTION`: ingress or egress")
	return onExperiment(cmd, startedByUp, func(e live.Experiment, args []string) error {
		actions := []sidecar.Action{sidecar.Kill, sidecar.Restart, sidecar.Pause, sidecar.Start, timeline.Partition}
		switch index, err := strconv.Atoi(args[0]); {
		case event.For < 0 || !slices.Contains([]planetapi.Direction{"", planetapi.Ingress, planetapi.Egress}, event.Direction):
			return cli.Usage(errors.New("want a time such as 10s in --for, and ingress or egress in --direction"))
		case len(args) == 1 && err == nil:
			event.Index = &index
		case len(args) == 2 && slices.Contains(actions, sidecar.Action(args[0])) && args[1] != "":
			event.Action, event.Pods = sidecar.Action(args[0]), args[1]
		default:
			return cli.Usage(errors.New("want an index of spec.events, or kill, restart, pause, start or partition with a pod or a workload"))
		}
		reply, err := e.Call(cmd.Context(), live.Request{Operation: live.Fire, Event: event})
		if err == nil {
			_, err = fmt.Fprintln(cmd.OutOrStdout(), cli.Plain(reply.Message))
		}
		return err
	})
}

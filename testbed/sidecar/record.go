package sidecar

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
)

// Variables in the environment of the sidecar.
const (
	UIDVariable     = "PLANET_POD_UID"
	AddressVariable = "PLANET_POD_IP"
)

// UnlimitedVariable is set in a container that has no cgroup of its own, and therefore no limit that could throttle it.
const UnlimitedVariable = "PLANET_UNLIMITED"

// StartBarrier is released when the timeline starts.
const StartBarrier = "start"

func newRecord(v volumes) *cobra.Command {
	var offsets map[string]int64
	cmd := &cobra.Command{
		Use:   "record POD-UID",
		Short: "In a pod: take the runner's orders from standard input, and write what files gain to standard output",
		Args:  cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if cli.StdOf(cmd).Getenv(UIDVariable) != args[0] { // kubectl exec takes a pod by its name
				return errors.New("the pod has been replaced")
			}
			return v.record(cmd.Context(), offsets, cmd.InOrStdin(), cmd.OutOrStdout())
		},
	}
	cmd.Flags().StringToInt64Var(&offsets, "files", nil, "`NAME=OFFSET,...`: the files, and how much of each the runner has")
	return cmd
}

// probeTurns is how many turns of record's loop pass between two frames of SamplesFile. That file grows all the time and
// is read only after the run, and each frame costs CPU time in the container runtime, the kubelet and the API server.
const probeTurns = 10

// record is the pod's end of the connection to the runner. It stores each Control that arrives on in. It also copies files
// to the runner while they grow: in each turn, it writes their new bytes to out, in pieces that each begin with a Frame.
// offsets names those files, and says how much of each the runner has.
// When the run has stopped or the input has ended, record sends the rest of the files and returns.
func (v volumes) record(ctx context.Context, offsets map[string]int64, in io.Reader, out io.Writer) error {
	ended := make(chan error, 1)
	w := bufio.NewWriter(out)
	var control atomic.Pointer[Control]
	control.Store(new(Control))
	go func() { ended <- v.receiveControls(ctx, in, &control) }()
	failure := json.NewEncoder(w).Encode(Frame{Time: time.Now()}) // the first frame has only the pod's time
	isLastTurn := false
	for turn := 0; ; turn++ {
		_, err := os.Stat(v.runPath(deletedFile))
		podIsDeleted := err == nil
		// The probes cannot wait for their regular turn if no such turn may follow.
		withProbes := turn%probeTurns == 0 || isLastTurn || podIsDeleted
		for _, name := range slices.Sorted(maps.Keys(offsets)) {
			if withProbes || name != "outputs/"+SamplesFile {
				failure = errors.Join(failure, v.send(w, name, offsets))
			}
		}
		if err := errors.Join(failure, w.Flush()); err != nil || isLastTurn {
			return err
		}
		select {
		case failure = <-ended:
			isLastTurn = true
		case <-after(control.Load().pollInterval()):
		}
	}
}

// receiveControls replaces controlFile atomically with each Control that arrives on in, and also stores the Control in last.
// After a Control that stops the run, it waits until the programs have ended, and returns.
func (v volumes) receiveControls(ctx context.Context, in io.Reader, last *atomic.Pointer[Control]) error {
	for decoder := json.NewDecoder(in); ; {
		var text json.RawMessage
		if err := decoder.Decode(&text); err != nil {
			return fmt.Errorf("the input ended before the run: %w", err)
		}
		temporary := v.runPath(fmt.Sprint(".", os.Getpid()))
		if err := errors.Join(os.WriteFile(temporary, text, 0o644), os.Rename(temporary, v.runPath(controlFile))); err != nil {
			return err
		}
		c, _ := v.control() // the file was written just now
		last.Store(&c)
		if c.Stop {
			return v.awaitPrograms(ctx)
		}
	}
}

// send writes the bytes of a file beyond offsets[name] as frames, and advances that offset. A file that has shrunk is
// sent again from its start. A file that cannot be read yet is left out, without an error.
func (v volumes) send(w io.Writer, name string, offsets map[string]int64) error {
	path := v.runPath(name)
	if rest, ok := strings.CutPrefix(name, "outputs/"); ok {
		path = v.outputPath(rest)
	}
	info, err := os.Stat(path)
	if err != nil || !info.Mode().IsRegular() || info.Size() == offsets[name] {
		return nil
	}
	f, err := os.Open(path)
	if err != nil {
		return nil
	}
	defer f.Close()
	if info.Size() < offsets[name] {
		offsets[name] = 0
	}
	buffer := make([]byte, min(MaxFrame, info.Size()-offsets[name]))
	for {
		n, _ := f.ReadAt(buffer, offsets[name]) // a short read ends the loop
		if err := json.NewEncoder(w).Encode(Frame{time.Now(), name, offsets[name], int64(n)}); err != nil {
			return err
		}
		_, err := w.Write(buffer[:n])
		offsets[name] += int64(n)
		if err != nil || n == 0 || offsets[name] >= info.Size() {
			return err
		}
	}
}

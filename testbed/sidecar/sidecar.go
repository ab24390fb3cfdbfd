// Package sidecar is what runs inside the pods of an experiment, from the planet-agent image: waiting for the network,
// a UDP echo server and RTT probe, the supervisor of the user's programs, the stream of their samples and logs, and the
// workloads of examples/experiments. It needs no privileges and no access to the Kubernetes API. kubectl-planet adds it to pods.
//
// Terms:
//   - An Order is an event for one pod: kill, restart, pause or start.
//   - A Control is the runner's message to a pod. It has the orders, the releases of barriers, and the end of the run.
//   - An Entry is a line of the journal.
//   - The type volumes locates the directories that the containers of a pod share. Its methods read and write their files.
package sidecar

import (
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"os"
	"runtime"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/system/sleep"
)

// Paths inside a pod.
const (
	Program      = "/planet-agent"
	InfoDir      = "/planet"             // a downward API volume
	LocationFile = InfoDir + "/location" // the pod's site; empty until its network is in effect
	PeersFile    = InfoDir + "/peers"    // a line "POD ADDRESS" for each pod of the run
	OutputDir    = "/outputs"
)

// Files in OutputDir.
const (
	MetricsFile = "metrics.csv"        // lines "NAME,VALUE" or "NAME,VALUE,UNIX_TIME", written by the workload
	SamplesFile = "planet-rtt.csv"     // a Sample on each line
	SkippedFile = "planet-skipped.txt" // exists only in the archive of the outputs, and names the files that the archive lacks
)

// Commands returns the subcommands of planet-agent that run inside the pods of an experiment.
func Commands() []*cobra.Command { return volumes("/").commands() }

// commands returns the instruments, which observe and control a pod, and the example workloads.
func (v volumes) commands() []*cobra.Command {
	instruments := []*cobra.Command{newWait(v), newEcho(v), newProbe(), newOutputs(), newSupervise(v), newRecord(v),
		newBarrier(v), newUnpack()}
	for _, cmd := range instruments {
		// These commands mostly sleep. With a second CPU, Go wakes a second thread to look for work at every event.
		cmd.PreRun = func(*cobra.Command, []string) { runtime.GOMAXPROCS(1) }
	}
	return append(instruments, newSource(), newDownload(), newBlocks(), newPing())
}

// newWait returns the command wait, which blocks until each of its files has content.
func newWait(v volumes) *cobra.Command {
	var install bool
	cmd := &cobra.Command{
		Use:   "wait [FILE...]",
		Short: "In a pod: wait until files of the downward API are not empty (default " + LocationFile + ")",
		RunE: func(cmd *cobra.Command, files []string) error {
			if len(files) == 0 {
				files = []string{LocationFile}
			}
			if install {
				if err := v.install(); err != nil {
					return err
				}
			}
			for _, name := range files {
				err := poll(cmd.Context(), func() (bool, error) {
					text, err := os.ReadFile(name)
					return len(text) > 0, cli.Hint(err, "mount the pod's annotation there with a downwardAPI volume")
				})
				if err != nil {
					return err
				}
			}
			return nil
		},
	}
	cmd.Flags().BoolVar(&install, "install", false, "first copy this program into "+RunDir)
	return cmd
}

// newEcho returns the command echo, which is the main process of the sidecar container. It always answers RTT probes.
// With --record, it also probes the other pods. With --attend, it also records the pod's TCP settings, stalls and
// Prometheus metrics.
func newEcho(v volumes) *cobra.Command {
	var record bool
	var attend string
	cmd := &cobra.Command{
		Use:   "echo",
		Short: fmt.Sprintf("In a pod: answer RTT probes on UDP port %d", Port),
		Args:  cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			s, err := listen(netip.AddrPortFrom(netip.Addr{}, Port))
			if err != nil {
				return err
			}
			group, ctx := errgroup.WithContext(cmd.Context())
			group.Go(func() error { return s.echo(ctx) })
			if record {
				group.Go(func() error { return recordPeers(ctx) })
			}
			if attend != "" {
				group.Go(func() error {
					var scrapes []Scrape
					if err := json.Unmarshal([]byte(attend), &scrapes); err != nil {
						return fmt.Errorf("--attend: %w", err)
					}
					return v.attend(ctx, scrapes, cli.StdOf(cmd).Getenv(AddressVariable))
				})
			}
			err = group.Wait()
			if cmd.Context().Err() != nil { // the command was told to end
				return nil
			}
			return err
		},
	}
	cmd.Flags().StringVar(&attend, "attend", "", "also record the TCP settings, and scrape the endpoints in this `JSON` list")
	cmd.Flags().BoolVar(&record, "record", false, "also probe the pods in "+PeersFile+", into "+OutputDir+"/"+SamplesFile)
	return cmd
}

func newProbe() *cobra.Command {
	var count int
	cmd := &cobra.Command{
		Use:   "probe ADDRESS...",
		Short: "In a pod: probe pods that run echo, and print address, Unix time and RTT in microseconds (0: lost)",
		Args:  cobra.MinimumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			var to []netip.Addr
			for _, arg := range args {
				a, err := netip.ParseAddr(arg)
				if err != nil {
					return cli.Usage(err)
				}
				to = append(to, a)
			}
			// Probes are 5 ms apart or more, so that none queues behind another.
			interval := max(50*time.Millisecond, time.Duration(len(to))*5*time.Millisecond)
			return probe(cmd.Context(), Port, rounds(count, to, interval), func(s Sample) error {
				_, err := fmt.Fprintln(cmd.OutOrStdout(), s)
				return err
			})
		},
	}
	cmd.Flags().IntVar(&count, "count", 11, "probes for each address")
	return cmd
}

// poll calls done every 50 ms, until done returns true or an error, or ctx ends.
func poll(ctx context.Context, done func() (bool, error)) error {
	for {
		if ok, err := done(); ok || err != nil {
			return err
		}
		if err := sleep.For(ctx, 50*time.Millisecond); err != nil {
			return err
		}
	}
}

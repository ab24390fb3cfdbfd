// Package sidecar is what runs inside the pods of an experiment, from the planet-agent image: waiting for the network,
// a UDP echo server and RTT probe, the supervisor of the user's programs, the stream of their samples and logs, and the
// workloads of examples/experiments. It needs no privileges and no access to the Kubernetes API. kubectl-planet adds it to pods.
package sidecar

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/netip"
	"os"
	"runtime"
	"slices"
	"strings"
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
	SkippedFile = "planet-skipped.txt" // only in the archive of outputs: the files that it lacks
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
// Its flags add recordPeers and attend.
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

// MaxProbed is how many pods of a run probe each other: the first ones of PeersFile.
const MaxProbed = 32

// The most probes in a second: from one pod to one peer, from one pod, and from all pods of a run. The limit of a run keeps
// the probes of many pods from taking the CPUs of the workload.
const (
	pairProbeRate = 5
	podProbeRate  = 20
	runProbeRate  = 160
)

// roundInterval is the time in which a pod probes each of its peers once. The interval grows with the age of the run,
// so that SamplesFile stays below 10 MB in a year.
func roundInterval(peers int, age time.Duration) time.Duration {
	pairLimit := time.Second / pairProbeRate
	podLimit := time.Duration(peers) * time.Second / podProbeRate
	runLimit := time.Duration(peers*(peers+1)) * time.Second / runProbeRate
	byAge := max(min(age/100, 5*time.Second), age/1000)
	return max(pairLimit, podLimit, runLimit, byAge)
}

// recordPeers probes the other pods until ctx ends, and appends the samples to SamplesFile.
func recordPeers(ctx context.Context) error {
	f, err := os.OpenFile(OutputDir+"/"+SamplesFile, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
	if err != nil {
		return err
	}
	defer f.Close()
	began := time.Now()
	var parsed os.FileInfo // the version of PeersFile that all and self come from
	var all []netip.Addr
	var self int
	nextRound := func() (round, error) {
		// The file has a line for each pod, so each pod parses it only after a change.
		info, err := os.Stat(PeersFile)
		if err == nil {
			unchanged := os.SameFile(info, parsed) && info.ModTime().Equal(parsed.ModTime())
			if !unchanged {
				parsed = info
				all, self, err = readPeers()
			}
		}
		takesPart := self >= 0 && self < MaxProbed
		if err != nil || !takesPart {
			return round{interval: time.Second}, err // a round without addresses only waits
		}
		to := without(all[:min(len(all), MaxProbed)], self)
		return round{to, roundInterval(len(to), time.Since(began))}, nil
	}
	return probe(ctx, Port, nextRound, func(s Sample) error {
		_, err := fmt.Fprintln(f, s)
		return err
	})
}

// readPeers returns the addresses in PeersFile, and the index of this pod's address. That index is -1 if the file lacks the pod.
func readPeers() (all []netip.Addr, self int, err error) {
	text, err := os.ReadFile(PeersFile)
	if err != nil {
		return nil, 0, err
	}
	local, err := net.InterfaceAddrs()
	if err != nil {
		return nil, 0, err
	}
	self = -1
	for line := range strings.Lines(string(text)) {
		_, address, _ := strings.Cut(strings.TrimSpace(line), " ")
		a, err := netip.ParseAddr(address)
		if err != nil {
			return nil, 0, fmt.Errorf("%s:%d: %w", PeersFile, len(all)+1, err)
		}
		for _, l := range local {
			if p, err := netip.ParsePrefix(l.String()); err == nil && p.Addr() == a {
				self = len(all)
			}
		}
		all = append(all, a)
	}
	return all, self, nil
}

// without returns a copy of all without the element at index i.
func without(all []netip.Addr, i int) []netip.Addr { return slices.Concat(all[:i], all[i+1:]) }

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

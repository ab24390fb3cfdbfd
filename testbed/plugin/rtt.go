package plugin

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/testbed/planetapi"
	"github.com/planetmesh/planetmesh/testbed/plugin/kubectl"
	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
	"github.com/planetmesh/planetmesh/testbed/plugin/results"
	"github.com/planetmesh/planetmesh/testbed/plugin/rtt"
	"github.com/planetmesh/planetmesh/testbed/sidecar"
)

func newRTT(c *connection) *cobra.Command {
	var probePods, asJSON bool
	var count int
	cmd := &cobra.Command{
		Use:   "rtt PLANET",
		Short: "Measure the RTT of each pair of a Planet's pods, and compare it with the target",
		Long: `Measure the round-trip time of each pair of a Planet's pods with UDP probes, and compare the median with the target.
The tolerance is 1 ms or 2 %, whichever is more, plus the link's jitter. Exit code 3 means that a pair is outside it.

It uses the pods that run "planet-agent echo", as those of kubectl planet run do. For other Planets, use --probe-pods.`,
		Example: "  kubectl planet rtt world --probe-pods",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if count < 3 || count > 1000 {
				return cli.Usage(errors.New("--count: want 3 to 1000"))
			}
			client, progress, err := c.open(cmd)
			if err != nil {
				return err
			}
			s := survey{client: client, planet: args[0], count: count, progress: progress}
			measure := s.measure
			if probePods {
				measure = s.measureProbePods
			}
			pairs, err := measure(cmd.Context())
			if err != nil {
				return err
			}
			return printPairs(cmd.OutOrStdout(), args[0], pairs, asJSON)
		},
	}
	cmd.Flags().BoolVar(&probePods, "probe-pods", false, "start a pod at each site, measure between these, and delete them; they count towards minPods")
	cmd.Flags().IntVar(&count, "count", 11, "`N` probes for each pair")
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	return cmd
}

// survey checks that a Planet on a cluster has the delays that it specifies. It runs planet-agent probe in the Planet's
// pods through kubectl exec. Each probe is a UDP packet, which the echo server of another pod sends back.
// The target of a pair of pods is the RTT that the Planet specifies for their sites.
type survey struct {
	client   *kubectl.Client
	planet   string
	selector string // the label selector for the pods that take part; empty for all pods
	count    int    // the number of probes for each pair
	progress io.Writer
}

// prober is a pod that can send and answer probes.
type prober struct {
	rtt.Pod
	container string // the container that runs the echo server
}

// probers returns the Planet, and each pod of the Planet that is in effect and runs the echo server.
func (s survey) probers(ctx context.Context) (*planetapi.Planet, []prober, error) {
	p, err := s.client.Planet(ctx, s.planet)
	if err != nil {
		return nil, nil, cli.Hint(err, "kubectl get planets")
	}
	pods, err := s.client.Pods(ctx, s.selector)
	var probers []prober
	for _, pod := range pods {
		member := slices.IndexFunc(p.Status.Pods, func(m planetapi.Pod) bool { return m.UID == pod.Metadata.UID && m.InEffect })
		echo := slices.IndexFunc(pod.Spec.Containers, func(c kubeobj.Container) bool {
			return isEchoServer(c) && pod.Container(c.Name).State.Running != nil
		})
		if member >= 0 && echo >= 0 && !pod.Metadata.Terminating() {
			probers = append(probers, prober{
				Pod:       rtt.Pod{Name: pod.Metadata.Name, Location: p.Status.Pods[member].Location, Address: pod.Status.PodIP},
				container: pod.Spec.Containers[echo].Name,
			})
		}
	}
	return p, probers, err
}

// isEchoServer reports whether the command of a container is planet-agent echo.
// The command need not name the program, which is the entry point of its image.
func isEchoServer(c kubeobj.Container) bool {
	command := slices.DeleteFunc(slices.Concat(c.Command, c.Args), func(arg string) bool { return arg == sidecar.Program })
	return len(command) > 0 && command[0] == "echo"
}

// measureProbePods starts a pod at each site, measures between those pods once all are in effect, and deletes them.
func (s survey) measureProbePods(ctx context.Context) (_ []rtt.Pair, err error) {
	p, _, err := s.probers(ctx)
	if err != nil {
		return nil, err
	}
	image, err := s.client.Image(ctx)
	if err != nil {
		return nil, err
	}
	id := results.NewID()
	want := len(p.Spec.Sites)
	s.selector = manifest.ProbeLabel + "=" + id
	defer func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Minute)
		defer cancel()
		_, deleteErr := s.client.Delete(ctx, []string{"pods"}, manifest.ProbeLabel, id)
		err = errors.Join(err, cli.Hint(deleteErr, "kubectl delete pods -l "+s.selector))
	}()
	fmt.Fprintf(s.progress, "starting %d probe pods\n", want)
	if err := s.client.Create(ctx, manifest.ProbePods(p, id, image)); err != nil {
		return nil, err
	}
	for deadline := time.Now().Add(5 * time.Minute); ; {
		p, probers, err := s.probers(ctx)
		switch {
		case err != nil:
			return nil, err
		case len(probers) == want:
			return s.measure(ctx)
		case time.Now().After(deadline):
			return nil, cli.Hint(fmt.Errorf("%d of %d probe pods are in effect after five minutes; the Planet is %s %s", len(probers), want, p.Status.State, p.Status.Message), "kubectl get events")
		}
		select {
		case <-ctx.Done(): // the next call of probers fails
		case <-time.After(time.Second):
		}
	}
}

// measure measures each pair of probers once, and compares the RTTs with their targets.
// Each pod probes the pods that follow it in the list.
func (s survey) measure(ctx context.Context) ([]rtt.Pair, error) {
	p, probers, err := s.probers(ctx)
	if err != nil {
		return nil, err
	}
	if len(probers) < 2 {
		return nil, cli.Hint(fmt.Errorf("%d pods of Planet %s are in effect and answer probes; want at least two", len(probers), s.planet), kubectl.PluginName()+" rtt "+s.planet+" --probe-pods")
	}
	// With probe pods (s.selector), the Planet's other pods are left out on purpose.
	if others := len(p.Status.Pods) - len(probers); others > 0 && s.selector == "" {
		fmt.Fprintf(s.progress, "warning: %d pods are left out: they are not in effect, or do not run planet-agent echo\n", others)
	}
	network, _, err := p.Spec.Compile()
	if err != nil {
		return nil, err
	}
	pods := make([]rtt.Pod, len(probers))
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(2) // starting kubectl and the probe takes CPU time from the agents of a small cluster
	for i, from := range probers {
		pods[i] = from.Pod
		if later := probers[i+1:]; len(later) > 0 {
			group.Go(func() (err error) {
				pods[i].Samples, err = s.probe(ctx, from, later)
				return err
			})
		}
	}
	if err := group.Wait(); err != nil {
		return nil, err
	}
	return rtt.Compare(rtt.Timeline{Network: network, Mode: p.Spec.DelayMode, Start: p.Status.StartTime}, pods), nil
}

// probe runs planet-agent probe in one pod, and returns s.count samples for each destination.
func (s survey) probe(ctx context.Context, from prober, to []prober) (samples []sidecar.Sample, err error) {
	command := []string{sidecar.Program, "probe", "--count=" + strconv.Itoa(s.count)}
	for _, p := range to {
		command = append(command, p.Address.String())
	}
	err = s.client.Exec(ctx, from.Name, from.container, func(r io.Reader) error {
		const maxLine = 80 // bytes for one sample
		text, err := io.ReadAll(io.LimitReader(r, int64(maxLine*s.count*len(to))))
		if err == nil {
			samples, err = sidecar.ParseSamples(text)
		}
		return err
	}, command...)
	if err == nil && len(samples) != s.count*len(to) {
		err = fmt.Errorf("%d results; want %d", len(samples), s.count*len(to))
	}
	if err != nil {
		return nil, fmt.Errorf("probe from pod %s: %w", from.Name, err)
	}
	return samples, nil
}

// measuredPairs is the output of rtt --json.
type measuredPairs struct {
	Planet          string     `json:"planet"`
	Total           int        `json:"total"`
	WithinTolerance int        `json:"withinTolerance"`
	Pairs           []rtt.Pair `json:"pairs"`
}

// printPairs prints the pairs as a table or as JSON. It returns an error if no pair has a target,
// or if a pair is outside its tolerance.
func printPairs(out io.Writer, planet string, pairs []rtt.Pair, asJSON bool) (err error) {
	within, total := rtt.Count(pairs)
	if asJSON {
		err = textfmt.PrintJSON(out, measuredPairs{planet, total, within, pairs})
	} else {
		w := tabwriter.NewWriter(out, 0, 0, 3, ' ', 0)
		fmt.Fprintln(w, "FROM\tTO\tTARGET\tRTT\tLOST\tVERDICT\tPODS")
		for _, p := range pairs {
			target, measured := p.Describe()
			fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%d/%d\t%s\t%s %s\n", p.FromLocation, p.ToLocation, target, measured, p.Lost, p.Sent, p.Verdict, p.From, p.To)
		}
		fmt.Fprintf(w, "\n%d/%d pairs within tolerance\n", within, total)
		err = w.Flush()
	}
	switch {
	case err != nil:
		return err
	case total == 0:
		return cli.Hint(errors.New("no pair has a target: the pods share one site, or the timeline has ended or changes too often"), "kubectl get planet "+planet)
	case within < total:
		return cli.Faults(cli.Hint(fmt.Errorf("%d pairs are outside the tolerance", total-within), "kubectl get planet "+planet+" -o yaml shows slow paths and overloaded agents"))
	}
	return nil
}

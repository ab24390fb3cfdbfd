package command

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
)

// minInterval keeps repeated pings from loading the mesh.
const minInterval = 100 * time.Millisecond

func newPing() *cobra.Command {
	var (
		p        paths
		count    int
		interval time.Duration
		timeout  time.Duration
	)
	cmd := &cobra.Command{
		Use:   "ping SITE|GATEWAY",
		Short: "Ping a gateway or a site through the mesh",
		Long: `Ping sends probes to a gateway, or to every gateway of a site. For each it prints the path and two
round trip times: through the tunnel, and of the underlay path.

Exit code 1 means that a probe was not answered.`,
		Example: "  meshd ping 20 -c 5",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			switch {
			case count < 0:
				return cli.Usage(fmt.Errorf("--count %d: want a number of probes, 0 for unlimited", count))
			case interval < minInterval:
				return cli.Usage(fmt.Errorf("--interval %v: want at least %v", interval, minInterval))
			case timeout <= 0 || timeout > ctl.MaxPingTimeout:
				return cli.Usage(fmt.Errorf("--timeout %v: want up to %v", timeout, ctl.MaxPingTimeout))
			}
			return ping(cmd, &p, ctl.PingRequest{To: args[0], Timeout: timeout}, count, interval)
		},
	}
	cmd.Flags().IntVarP(&count, "count", "c", 4, "number of probes; 0 sends until interrupted")
	cmd.Flags().DurationVarP(&interval, "interval", "i", time.Second, "time between two probes")
	cmd.Flags().DurationVarP(&timeout, "timeout", "W", 2*time.Second, "how long to wait for an answer")
	p.addRun(cmd)
	return withJSON(cmd)
}

// ping sends count probes; with 0 it runs until interrupted, which is then not an error.
func ping(cmd *cobra.Command, p *paths, req ctl.PingRequest, count int, interval time.Duration) error {
	ctx, out := cmd.Context(), cmd.OutOrStdout()
	tick := time.NewTicker(interval)
	defer tick.Stop()
	var total tally
	all := ctl.Ping{Version: ctl.Version}
	for n := 1; ; n++ {
		answer, err := ctl.SendPing.Do(ctx, p.client(), req)
		if err != nil {
			if n > 1 && errors.Is(err, context.Canceled) { // interrupted: print the summary of the earlier rounds
				break
			}
			return explain(err, p)
		}
		for _, probe := range answer.Probes {
			if wantsJSON(cmd) {
				all.Probes = append(all.Probes, probe)
			} else {
				printProbe(out, n, probe)
			}
			total.add(probe)
		}
		if n == count {
			break
		}
		select {
		case <-ctx.Done():
		case <-tick.C:
			continue
		}
		break // interrupted
	}
	if err := printResult(cmd, all, func(w io.Writer, _ ctl.Ping, _ bool) { total.print(w) }); err != nil {
		return err
	}
	if total.answered < total.sent {
		hint := "meshd status shows the state of every path"
		if total.denied {
			hint = `the path works, and an ACL denies ping; an issuer of that organisation can put "allow from org:NAME to any icmp" ` +
				"at the top of its rules, with the name of your organisation"
		}
		return cli.Hint(fmt.Errorf("%d of %d probes were not answered", total.sent-total.answered, total.sent), hint)
	}
	return nil
}

func printProbe(w io.Writer, n int, p ctl.Probe) {
	where := p.Gateway
	if p.Site != "" {
		where += " (site " + p.Site + ")"
	}
	if p.Error != "" {
		fmt.Fprintf(w, "%s: seq=%d %s\n", where, n, styled(p.Error, plain).text)
		return
	}
	kind := "direct"
	if p.Relayed {
		kind = "relayed"
	}
	through := "through the mesh"
	if p.Via != "data" {
		through = "by probe"
	}
	fmt.Fprintf(w, "%s: seq=%d time=%s ms %s, path %v %s %s ms\n",
		where, n, milliseconds(p.RTT), through, p.Path, kind, milliseconds(p.PathRTT))
}

// tally counts probes. The zero value is ready.
type tally struct {
	sent, answered   int
	least, most, sum time.Duration // of answered probes
	denied           bool          // an ACL dropped a probe
}

func (t *tally) add(p ctl.Probe) {
	t.sent++
	t.denied = t.denied || p.Denied
	if p.Error != "" {
		return
	}
	if t.answered == 0 {
		t.least = p.RTT
	}
	t.answered++
	t.least, t.most, t.sum = min(t.least, p.RTT), max(t.most, p.RTT), t.sum+p.RTT
}

func (t *tally) print(w io.Writer) {
	fmt.Fprintf(w, "%d probes, %d answered", t.sent, t.answered)
	if t.answered > 0 {
		fmt.Fprintf(w, ", min/avg/max %s/%s/%s ms", milliseconds(t.least), milliseconds(t.sum/time.Duration(t.answered)), milliseconds(t.most))
	}
	fmt.Fprintln(w)
}

package command

import (
	"context"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
)

// A drained gateway asks the other sites to send to another gateway of its site. The LAN's hosts follow only when
// keepalived moves the virtual IP address. meshd drain therefore watches the traffic counters until they stand still.

const (
	// drainQuiet is how long there must be no traffic. keepalived needs half of it to run its
	// check and move the virtual IP address.
	drainQuiet = 3 * time.Second
	// drainPoll is the interval at which the traffic counters are read.
	drainPoll = 250 * time.Millisecond
	// drainNoise is WireGuard's own traffic per poll, in bytes: a keepalive in each direction.
	drainNoise = 64
)

func newDrain() *cobra.Command {
	var (
		p    paths
		undo bool
		wait time.Duration
	)
	cmd := &cobra.Command{
		Use:   "drain",
		Short: "Fail over to the other gateways of this site, before maintenance",
		Long: `Drain makes other sites send to another gateway of this site, and makes "meshd health" fail here, so
that keepalived moves the LAN's virtual IP address. It returns when this gateway forwards no more
traffic; then the machine can be stopped. It changes nothing if no other gateway can take over.

The gateway stays drained, also across restarts, until "meshd drain --undo". If the other gateways
fail meanwhile, it becomes active again.`,
		Example: `  meshd drain          # before maintenance
  meshd drain --undo   # afterwards`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			out := cmd.OutOrStdout()
			before, err := p.client().Status(cmd.Context())
			if err != nil {
				return explain(err, &p)
			}
			call := ctl.Drain
			if undo {
				call = ctl.Undrain
			}
			s, err := call.Do(cmd.Context(), p.client(), ctl.None{})
			if err != nil {
				return explain(err, &p)
			}
			if before.Self.Drained == s.Self.Drained {
				fmt.Fprintf(out, "this gateway was %sdrained%s; nothing was changed\n", when(undo, "not "), when(!undo, " already"))
			}
			printActiveGateways(out, s)
			if undo || wait <= 0 {
				return nil
			}
			if err := awaitQuiet(cmd.Context(), p.client().Status, s, wait); err != nil {
				return explain(err, &p)
			}
			if len(s.Self.Relaying) > 0 {
				fmt.Fprintln(out, "this gateway still relays for other sites, which need another relay when it stops")
			}
			fmt.Fprintln(out, "drained: no packets of this site pass here; afterwards: meshd drain --undo")
			return nil
		},
	}
	cmd.Flags().BoolVar(&undo, "undo", false, "end the drain and restore the configured priority")
	cmd.Flags().DurationVar(&wait, "wait", 30*time.Second, "how long to wait for traffic to stop; 0 does not wait")
	p.addRun(cmd)
	return cmd
}

func printActiveGateways(w io.Writer, s ctl.Status) {
	for _, r := range s.Self.Routes {
		fmt.Fprintf(w, "%s carries %v\n", printable(s.ActiveGateway(r.Prefix)), r.Prefix)
	}
}

// awaitQuiet polls the traffic counters, starting from those in before, until no traffic has passed for drainQuiet.
// If traffic still passes after wait, the error names the peers with that traffic.
func awaitQuiet(ctx context.Context, status func(context.Context) (ctl.Status, error), before ctl.Status, wait time.Duration) error {
	began := time.Now()
	for lastTraffic := began; time.Since(lastTraffic) < drainQuiet; {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(drainPoll):
		}
		now, err := status(ctx)
		if err != nil {
			return err
		}
		if with := activePeers(before, now); len(with) > 0 {
			lastTraffic = time.Now()
			if lastTraffic.Sub(began) > wait {
				return cli.Hint(fmt.Errorf("drained, but after %v packets still pass between here and %s", wait, printable(strings.Join(with, ", "))),
					"LAN hosts still use this machine as their router, or it sends traffic itself: tcpdump -ni "+textfmt.ShellWord(now.Self.Interface))
			}
		}
		before = now
	}
	return nil
}

// activePeers returns the gateways whose traffic between two polls exceeds WireGuard's keepalives.
func activePeers(before, now ctl.Status) (names []string) {
	had := make(map[string]uint64)
	for _, p := range before.Peers {
		had[p.ID] = p.RxBytes + p.TxBytes
	}
	for _, p := range now.Peers {
		if p.RxBytes+p.TxBytes > had[p.ID]+drainNoise {
			names = append(names, p.Gateway)
		}
	}
	return names
}

package command

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/meshd/internal/doctor"
	"github.com/planetmesh/planetmesh/overlay/core"
)

func newDoctor() *cobra.Command {
	var (
		p    paths
		req  ctl.DiagnoseRequest
		from string
	)
	cmd := &cobra.Command{
		Use:   "doctor",
		Short: "Diagnose this gateway or one destination, and print the fixes",
		Long: `Doctor checks this gateway, and prints the cause of each problem with its fix. It leaves no change
behind. It checks forwarding, rp_filter, firewalls, conntrack, routes, UDP reachability, NAT, loss,
MTU, clocks, the return routes of LAN hosts, certificates, issuers, the configuration and the disk,
and shows every warning of the daemon. For that it pings peers and the LAN hosts in the neighbour
cache. If meshd is not running, it says what keeps it from starting. Findings under "acknowledged:"
in meshd.yaml count as notes.

With --to it sends a ping, or with --port a TCP or UDP flow, as if a host of the LAN had sent it. Both
gateways observe the packets and their replies, and doctor names the machine, the stage and the rule
at which they stop. What no gateway has seen is unknown.

Exit code 0 means no warnings (notes do not count), 3 warnings, and 1 that it could not check.`,
		Example: "  meshd doctor\n  meshd doctor --to 192.168.20.7 --port 22\n  meshd doctor --from 192.168.10.5 --to 192.168.20.53 --port 53 --udp",
		Args: func(_ *cobra.Command, args []string) error {
			if len(args) > 0 {
				return cli.Usage(fmt.Errorf("%q: name a destination with --to HOST, and its port with --port PORT", args[0]))
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := parseDoctorFlags(cmd, &req, from); err != nil {
				return err
			}
			report, err := examine(cmd.Context(), &p, req)
			if err != nil {
				return explain(err, &p)
			}
			if err := printResult(cmd, report, printReport); err != nil || report.Warnings() == 0 {
				return err
			}
			return cli.Faults(errors.New(textfmt.Count(report.Warnings(), "problem") + " found"))
		},
	}
	cmd.Flags().StringVar(&req.To, "to", "", "follow packets to `HOST`: an address, a host name, a gateway or a site")
	cmd.Flags().Uint16Var(&req.Port, "port", 0, "TCP `PORT` of that host to connect to (default: ping it)")
	cmd.Flags().BoolVar(&req.UDP, "udp", false, "the port is one of UDP")
	cmd.Flags().StringVar(&from, "from", "", "send the packets in the name of the host with `ADDRESS` (default: a host of the LAN)")
	p.addState(cmd)
	p.addRun(cmd)
	return withJSON(withAllGateways(&p, cmd))
}

// parseDoctorFlags checks the flags that describe a test flow, and stores from, the value of --from, in req.
func parseDoctorFlags(cmd *cobra.Command, req *ctl.DiagnoseRequest, from string) error {
	flags := cmd.Flags()
	describesFlow := flags.Changed("to") || flags.Changed("port") || flags.Changed("from") || req.UDP
	switch {
	case describesFlow && req.To == "":
		return cli.Usage(errors.New("want --to HOST: an address, a host name, a gateway or a site"))
	case req.Port == 0 && flags.Changed("port"):
		return cli.Usage(errors.New("--port 0: want 1 to 65535"))
	case req.UDP && req.Port == 0:
		return cli.Usage(errors.New("--udp needs --port PORT"))
	}
	if addr, err := netip.ParseAddr(from); err == nil {
		req.From = addr
	} else if flags.Changed("from") {
		return cli.Usage(fmt.Errorf("--from %q: want the address of one host", from))
	}
	if isClientName(req.To) {
		return clientNameError(req.To)
	}
	_, _, err := net.SplitHostPort(req.To)
	hasPort := err == nil
	if hasPort || strings.Contains(req.To, "/") {
		return cli.Usage(fmt.Errorf("--to %q: want one host, without prefix length or port; give a port with --port PORT", req.To))
	}
	return nil
}

// examine runs the checks of meshd doctor. If the daemon does not know the destination's name, examine resolves the name
// in DNS and repeats the checks with the address.
func examine(ctx context.Context, p *paths, req ctl.DiagnoseRequest) (doctor.Report, error) {
	d := doctor.Doctor{
		Daemon:   p.client(),
		Software: software(),
		// Load reads the configuration file that the doctor asks for, unless --config names another file.
		Load: func(file string) (*conf.Config, error) {
			withFile := *p
			withFile.config = cmp.Or(p.config, file)
			c, err := withFile.load()
			p.dir = withFile.dir // for the hints
			return c, err
		},
		Hint:   func(err error) string { return hintFor(err, p) },
		Start:  "meshd run" + p.flags() + runFlag(p) + " &",
		Reload: "meshd reload" + runFlag(p),
	}
	// The systemd unit uses the default paths, so the fixes name systemctl only for a gateway with those paths.
	hasDefaultPaths := p.flags()+runFlag(p) == ""
	if usesSystemd(os.DirFS("/")) && hasDefaultPaths {
		d.Start = p.startCommand()
		d.Restart = ctl.RestartCommand
	}
	report, err := d.Examine(ctx, req)
	if remote, ok := errors.AsType[*ctl.Error](err); ok && remote.Status == http.StatusNotFound {
		addrs, lookupErr := net.DefaultResolver.LookupNetIP(ctx, "ip", req.To)
		if lookupErr != nil || len(addrs) == 0 {
			return report, cli.Hint(fmt.Errorf("%q is not an address, a gateway or site of the mesh, or a name in DNS", req.To), "meshd status lists sites and gateways\n"+attachedAddressHint)
		}
		// Prefer an address in the family of --from, and otherwise take the first address.
		sameFamily := func(a netip.Addr) bool { return req.From.IsValid() && a.Unmap().Is4() == req.From.Is4() }
		req.To = addrs[max(0, slices.IndexFunc(addrs, sameFamily))].Unmap().String()
		return d.Examine(ctx, req)
	}
	return report, err
}

// printReport prints the stages of a test flow, each finding with its cause and fix, and the checks that were skipped.
// The test flow is the ping or connection of --to, and a stage is one step on its way to the destination.
// A report without warnings ends with a summary line.
func printReport(w io.Writer, r doctor.Report, colour bool) {
	if len(r.Stages) > 0 {
		printStages(w, r.Diagnosis, colour)
	}
	for _, f := range r.Findings {
		printFinding(w, f.Check.String(), f, colour)
	}
	for _, text := range r.Skipped {
		printField(w, textfmt.Paint(colour, dim, "skipped  "), text)
	}
	var unknown []string
	for _, s := range r.Stages {
		if s.State == "unknown" {
			unknown = append(unknown, s.Name+when(s.Machine != "", " at "+s.Machine))
		}
	}
	if r.Warnings() == 0 && len(unknown) > 0 {
		fmt.Fprintf(w, "%s: no problems found in the stages that are known; unknown: %s\n", printable(r.Gateway), printable(strings.Join(unknown, ", ")))
	} else if r.Warnings() == 0 {
		fmt.Fprintf(w, "%s: %s\n", printable(r.Gateway), textfmt.Paint(colour, good, "no problems found"))
	}
}

// printFinding prints a finding under a title.
func printFinding(w io.Writer, title string, f core.Finding, colour bool) {
	if f.Note {
		printField(w, textfmt.Paint(colour, dim, "note     "), title)
	} else {
		printField(w, textfmt.Paint(colour, poor, "warning  "), title)
	}
	printField(w, "  cause  ", f.Cause)
	if f.Fix != "" {
		printField(w, "  fix    ", f.Fix)
	}
	if f.Command != "" { // on a line of its own and never wrapped, to be pasted
		printField(w, "  run on ", cmp.Or(f.Host, "this gateway")+":")
		fmt.Fprintf(w, "           %s\n", textfmt.Paint(colour, bold, printable(f.Command)))
	}
	fmt.Fprintln(w)
}

// printField prints a text after a label of nine columns.
func printField(w io.Writer, label, text string) {
	fmt.Fprintf(w, "%s%s\n", label, wrapped(w, strings.Repeat(" ", 9), printable(text)))
}

// printStages prints a test flow, and the result of each stage on its way.
func printStages(w io.Writer, d core.Diagnosis, colour bool) {
	what := "ping"
	if d.Flow.Port != 0 {
		what = fmt.Sprintf("%s port %d", strings.ToUpper(printable(d.Flow.Protocol)), d.Flow.Port)
	}
	if d.Flow.From.IsValid() {
		what += " from " + d.Flow.From.String()
	}
	fmt.Fprintf(w, "%s to %v\n\n", what, d.Flow.To)
	for _, s := range d.Stages {
		state := textfmt.Paint(colour, map[string]textfmt.Colour{"ok": good, "failed": bad, "unknown": poor}[s.State], fmt.Sprintf("%-9s", printable(s.State)))
		fmt.Fprintf(w, "%s%-13s%s\n", state, printable(s.Name), wrapped(w, strings.Repeat(" ", 22), printable(s.Text)))
	}
	fmt.Fprintln(w)
}

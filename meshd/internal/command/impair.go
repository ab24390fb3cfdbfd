package command

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/planet"
)

func newImpair() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "impair",
		Short: "Add latency, loss and bandwidth limits between sites",
		Long: `A gateway impairs the packets that it sends. It accepts a request from another gateway if its
meshd.yaml lists that gateway's organisation under "impair: allow:". An impairment ends when it
expires, at "meshd impair clear", or when meshd stops.`,
	}
	cmd.AddCommand(newImpairSet(), newImpairShow(), newImpairClear(), newImpairReplay())
	return cmd
}

// impairFlags are shared by set, show and clear. An impairment is an emulated WAN link: the delay, loss or rate limit
// that a gateway applies to the packets that it sends to a site or a prefix. All three commands send one request, and
// get the present impairments in return. The request of show has no impairments, and so changes nothing.
type impairFlags struct {
	paths
	request core.ImpairRequest
}

func (f *impairFlags) add(cmd *cobra.Command) {
	cmd.Args = cobra.NoArgs
	cmd.Flags().BoolVar(&f.request.All, "all", false, "apply to every gateway, not only this one")
	f.addRun(withJSON(cmd))
}

// send sends f.request to the daemon, and prints the impairments of the gateways that the request reached.
// It returns an error if a gateway did not apply the request.
func (f *impairFlags) send(cmd *cobra.Command) error {
	answer, err := ctl.Impair.Do(cmd.Context(), f.client(), f.request)
	if err != nil {
		return explain(err, &f.paths)
	}
	err = printResult(cmd, answer, func(w io.Writer, a ctl.Impaired, colour bool) { printImpaired(w, a.Gateways, f.request.All, colour) })
	return cmp.Or(err, impairErrors(answer.Gateways))
}

// impairEnds are the flags that select source and destination.
type impairEnds struct {
	from, to string
	both     bool
}

func (e *impairEnds) add(cmd *cobra.Command) {
	cmd.Flags().StringVar(&e.to, "to", "", "destination `SITE`, a gateway of it, a prefix or an address; '*' for every other site")
	cmd.Flags().StringVar(&e.from, "from", "", "source `SITE`, or a gateway of it; all its gateways apply it (default: this gateway)")
	cmd.Flags().BoolVar(&e.both, "both", false, "apply in both directions")
	cmd.MarkFlagsMutuallyExclusive("all", "from")
	cmd.MarkFlagsMutuallyExclusive("all", "both")
}

// send requests the impairment i from the selected source to the selected destination, and with --both in the reverse
// direction too. An address stands for its host prefix, and a gateway stands for its whole site.
func (e *impairEnds) send(cmd *cobra.Command, f *impairFlags, i core.Impairment) error {
	i.From, i.To = e.from, e.to
	if a, err := netip.ParseAddr(e.to); err == nil {
		i.To = netip.PrefixFrom(a, a.BitLen()).String()
	}
	toSingleSite := i.To != "" && !strings.ContainsAny(i.To, "/"+core.Everywhere) // neither a prefix nor "*"
	if e.both && !toSingleSite {
		return cli.Usage(errors.New("--both needs a single site in --to"))
	}
	s, err := f.client().Status(cmd.Context())
	if err != nil {
		return explain(err, &f.paths)
	}
	for _, end := range []*string{&i.From, &i.To} {
		site, err := meshResolver(s).site(*end)
		if err != nil {
			return err
		}
		if site != *end {
			fmt.Fprintf(cmd.ErrOrStderr(), "%s stands for its whole site, %s\n", *end, site)
		}
		*end = site
	}
	f.request.Impairments = []core.Impairment{i}
	if e.both {
		i.From, i.To = i.To, cmp.Or(i.From, s.Self.Site) // without --from, the reverse direction leads to this site
		f.request.Impairments = append(f.request.Impairments, i)
	}
	return f.send(cmd)
}

func newImpairSet() *cobra.Command {
	var (
		f    impairFlags
		e    impairEnds
		file planetFlags
	)
	cmd := &cobra.Command{
		Use:   "set",
		Short: "Set or replace the impairment towards a site or a prefix",
		Example: `  meshd impair set --to kyoto --delay 150ms --jitter 10ms --loss 0.5% --rate 100mbit --for 10m
  meshd impair set --all --to '*' --delay 50ms
  meshd impair set --file planet.json`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if file.name != "" {
				p, err := file.load(cmd, &f.paths)
				if err != nil {
					return err
				}
				if n := len(p.Changes); n > 0 && p.Changes[n-1].At > 0 {
					fmt.Fprintf(cmd.ErrOrStderr(), "this applies only the initial state of %s; meshd impair replay also applies its changes\n", inputName(file.name))
				}
				f.request.Impairments = file.impairments(p.At(0)) // the links at the start of the file's timeline
				return f.send(cmd)
			}
			link, err := linkOf(cmd)
			if err != nil {
				return cli.Usage(err)
			}
			return e.send(cmd, &f, core.Impairment{Link: link, Control: file.control})
		},
	}
	f.add(cmd)
	e.add(cmd)
	file.add(cmd)
	cmd.Flags().StringVar(&file.name, "file", "", "`FILE` with the link properties for pairs of sites")
	cmd.Flags().DurationVar(&f.request.For, "for", time.Hour, "duration of the impairment")
	others := []string{"to", "from", "both"}
	for _, p := range planet.Properties() {
		cmd.Flags().String(p.Name, "", p.Help+": "+p.Want)
		others = append(others, p.Name)
	}
	for _, name := range others {
		cmd.MarkFlagsMutuallyExclusive("file", name)
	}
	cmd.MarkFlagsMutuallyExclusive("to", "rename")
	cmd.MarkFlagsOneRequired("to", "file")
	return cmd
}

// linkOf returns the link properties that the flags set, such as --delay and --loss. At least one flag is required.
func linkOf(cmd *cobra.Command) (link planet.Link, err error) {
	err = errors.New("nothing to set: want --delay, --loss, --rate or the like") // the first valid flag clears this error
	for _, p := range planet.Properties() {
		if flag := cmd.Flag(p.Name); flag.Changed {
			if err = link.Set(p.Name, flag.Value.String()); err != nil {
				return link, fmt.Errorf("--%w", err)
			}
		}
	}
	return link, cmp.Or(err, link.Check())
}

func newImpairShow() *cobra.Command {
	var f impairFlags
	cmd := &cobra.Command{
		Use: "show", Short: "List impairments with their destination and remaining time",
		Example: "  meshd impair show --all",
		RunE:    func(cmd *cobra.Command, _ []string) error { return f.send(cmd) },
	}
	f.add(cmd)
	return cmd
}

func newImpairClear() *cobra.Command {
	var e impairEnds
	f := impairFlags{request: core.ImpairRequest{Clear: true}}
	cmd := &cobra.Command{
		Use: "clear", Short: "Clear all impairments, or that towards one site or prefix",
		Example: `  meshd impair clear --to kyoto
  meshd impair clear --all`,
		RunE: func(cmd *cobra.Command, _ []string) error { return e.send(cmd, &f, core.Impairment{}) },
	}
	f.add(cmd)
	e.add(cmd)
	return cmd
}

func printImpaired(w io.Writer, gateways []core.Impaired, all, colour bool) {
	var asked []string
	t := new(table)
	rows := 0
	t.head("GATEWAY", "TO", "LEFT", "BY", "PACKETS", "LOST", "OVERFLOW", "LINK")
	for _, g := range gateways {
		asked = append(asked, g.Gateway)
		for _, i := range g.Impairments {
			link := i.Link.String()
			if i.Control {
				link += ", probes and gossip too"
			}
			t.add(text(g.Gateway), text(cli.Plain(i.To)), text(i.Left.Round(time.Second).String()), text(cli.Plain(i.By)),
				text(fmt.Sprint(i.Packets)), text(fmt.Sprint(i.Lost)), text(fmt.Sprint(i.Overflow)), text(link))
			rows++
		}
	}
	if rows > 0 {
		t.print(w, colour)
	} else if impairErrors(gateways) == nil {
		fmt.Fprintln(w, "nothing is impaired"+when(!all, " at "+abbreviate(asked)+"; --all also asks the other gateways"))
	}
}

// impairErrors names the gateways that did not apply a request.
func impairErrors(gateways []core.Impaired) error {
	var lines []string
	for _, g := range gateways {
		if g.Error != "" {
			lines = append(lines, g.Gateway+": "+g.Error)
		}
	}
	if len(lines) == 0 {
		return nil
	}
	return fmt.Errorf("%d of %d gateways did not apply it:\n%s", len(lines), len(gateways), strings.Join(lines, "\n"))
}

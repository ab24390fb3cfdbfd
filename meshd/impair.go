package main

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/overlay"
	"github.com/planetmesh/planetmesh/planet"
)

func newImpair() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "impair",
		Short: "Make links between sites slow, lossy or narrow, for experiments",
		Long: `A gateway impairs what it sends itself. It does so for another gateway if its meshd.yaml names that
one's organisation under impair: allow:. An impairment ends at its time, at clear, and with meshd.`,
	}
	cmd.AddCommand(newImpairSet(), newImpairShow(), newImpairClear(), newImpairReplay())
	return cmd
}

// impairing are the flags that set, show and clear share.
type impairing struct {
	places
	request overlay.ImpairRequest
	asJSON  bool
}

func (f *impairing) add(cmd *cobra.Command) {
	cmd.Args = cobra.NoArgs
	cmd.Flags().BoolVar(&f.request.All, "all", false, "ask every gateway, not this one alone")
	cmd.Flags().BoolVar(&f.asJSON, "json", false, "print JSON")
	f.addRun(cmd)
}

func (f *impairing) ask(cmd *cobra.Command) error {
	answer, err := f.client().Impair(cmd.Context(), f.request)
	if err != nil {
		return explain(err, &f.places)
	}
	if f.asJSON {
		err = printJSON(cmd.OutOrStdout(), answer)
	} else {
		printImpaired(cmd, answer.Gateways)
	}
	return cmp.Or(err, undone(answer.Gateways))
}

// ends say between whom.
type ends struct {
	from, to string
	both     bool
}

func (e *ends) add(cmd *cobra.Command) {
	cmd.Flags().StringVar(&e.to, "to", "", "`SITE`, prefix or address that packets go to; '*': each other site")
	cmd.Flags().StringVar(&e.from, "from", "", "`SITE` whose gateways are asked (default: this gateway)")
	cmd.Flags().BoolVar(&e.both, "both", false, "the way back too")
	cmd.MarkFlagsMutuallyExclusive("all", "from")
	cmd.MarkFlagsMutuallyExclusive("all", "both")
}

// ask asks for i between the ends.
func (e *ends) ask(cmd *cobra.Command, f *impairing, i overlay.Impairment) error {
	i.From, i.To = e.from, e.to
	if a, err := netip.ParseAddr(e.to); err == nil {
		i.To = netip.PrefixFrom(a, a.BitLen()).String()
	}
	f.request.Impairments = []overlay.Impairment{i}
	if e.both {
		if i.To == "" || strings.ContainsAny(i.To, "/"+overlay.Everywhere) {
			return cli.Usage(errors.New("--both wants one site after --to"))
		}
		s, err := f.client().Status(cmd.Context())
		if err != nil {
			return explain(err, &f.places)
		}
		i.From, i.To = i.To, cmp.Or(i.From, s.Self.Site)
		f.request.Impairments = append(f.request.Impairments, i)
	}
	return f.ask(cmd)
}

func newImpairSet() *cobra.Command {
	var (
		f    impairing
		e    ends
		file planetFlags
	)
	cmd := &cobra.Command{
		Use:   "set",
		Short: "Impair the way to a site or a prefix, in place of what was set for it",
		Example: `  meshd impair set --to kyoto --delay 150ms --jitter 10ms --loss 0.5% --rate 100mbit --for 10m
  meshd impair set --all --to '*' --delay 50ms
  meshd impair set --file planet.json`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if file.name != "" {
				p, err := file.load(cmd, &f.places)
				if err != nil {
					return err
				}
				if n := len(p.Changes); n > 0 && p.Changes[n-1].At > 0 {
					fmt.Fprintf(cmd.ErrOrStderr(), "this is the beginning of %s; meshd impair replay follows its changes\n", file.name)
				}
				f.request.Impairments = file.impairments(p.At(0))
				return f.ask(cmd)
			}
			link, err := linkOf(cmd)
			if err != nil {
				return cli.Usage(err)
			}
			return e.ask(cmd, &f, overlay.Impairment{Link: link, Control: file.control})
		},
	}
	f.add(cmd)
	e.add(cmd)
	file.add(cmd)
	cmd.Flags().StringVar(&file.name, "file", "", "`FILE` with a table of pairs of sites, whose gateways are asked")
	cmd.Flags().DurationVar(&f.request.For, "for", time.Hour, "how long it lasts")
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

func linkOf(cmd *cobra.Command) (link planet.Link, err error) {
	err = errors.New("nothing to set: want --delay, --loss, --rate or the like")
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
	var f impairing
	cmd := &cobra.Command{
		Use: "show", Short: "Show what is impaired, for whom and for how long",
		RunE: func(cmd *cobra.Command, _ []string) error { return f.ask(cmd) },
	}
	f.add(cmd)
	return cmd
}

func newImpairClear() *cobra.Command {
	var e ends
	f := impairing{request: overlay.ImpairRequest{Clear: true}}
	cmd := &cobra.Command{
		Use: "clear", Short: "End all impairments, or that for one site or prefix",
		RunE: func(cmd *cobra.Command, _ []string) error { return e.ask(cmd, &f, overlay.Impairment{}) },
	}
	f.add(cmd)
	e.add(cmd)
	return cmd
}

func printImpaired(cmd *cobra.Command, gateways []overlay.Impaired) {
	t, rows := new(table), 0
	t.head("GATEWAY", "TO", "LEFT", "BY", "PACKETS", "LOST", "OVERFLOW", "LINK")
	for _, g := range gateways {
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
		t.print(cmd.OutOrStdout(), coloured(cmd))
	} else if undone(gateways) == nil {
		fmt.Fprintln(cmd.OutOrStdout(), "nothing is impaired")
	}
}

// undone names the gateways that did not do what they were asked.
func undone(gateways []overlay.Impaired) error {
	var lines []string
	for _, g := range gateways {
		if g.Error != "" {
			lines = append(lines, g.Gateway+": "+g.Error)
		}
	}
	if len(lines) == 0 {
		return nil
	}
	return fmt.Errorf("%d of %d gateways did not do it:\n%s", len(lines), len(gateways), strings.Join(lines, "\n"))
}

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"time"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/meshd/internal/lancheck"
	"github.com/planetmesh/planetmesh/overlay"
)

// joinQuiet is how long a join goes on without a word: several times what an
// answer from the other side of the planet takes.
const joinQuiet = 2 * time.Second

func newJoin() *cobra.Command {
	var (
		p       places
		timeout time.Duration
		first   firstFlags
	)
	cmd := &cobra.Command{
		Use:   "join TICKET|-",
		Short: "Make this machine a gateway of the mesh that a ticket is from",
		Long: `Join makes the keys of this gateway, has them certified with a ticket, and stores everything in
the state directory. Then meshd run starts the gateway.

"-" asks for the ticket or reads it from standard input, where it stands in no list of processes and
no history. A ticket that a mail or chat program quoted or broke into lines is read as it is.`,
		Example: "  meshd join - < ticket.txt",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if timeout <= 0 {
				return cli.Usage(fmt.Errorf("--timeout %v: want a time above zero, such as 30s", timeout))
			}
			var ticket overlay.Ticket
			var err error
			if args[0] == "-" {
				ticket, err = readTicket(cmd)
			} else {
				ticket, err = parseTicket(args[0])
			}
			if err := cmp.Or(err, first.parse()); err != nil {
				return err
			}
			if ticket.SitePrefix() != "" && first.Site == "" {
				return cli.Usage(fmt.Errorf("this ticket is for organisation %s: want --site %sNAME, and --prefix within %s",
					ticket.Site(), printable(ticket.SitePrefix()), joinPrefixes(ticket.Prefixes())))
			}
			return join(cmd, &p, ticket, first.FirstGateway, timeout)
		},
	}
	cmd.Flags().DurationVar(&timeout, "timeout", 30*time.Second, "how long to try")
	first.add(cmd)
	p.addState(cmd)
	return cmd
}

func join(cmd *cobra.Command, p *places, ticket overlay.Ticket, first overlay.FirstGateway, timeout time.Duration) error {
	c, err := p.load()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(cmd.Context(), timeout)
	defer cancel()
	type answer struct {
		overlay.JoinResult
		err error
	}
	answered := make(chan answer, 1)
	go func() { // ends with ctx at the latest
		result, err := overlay.Join(ctx, overlay.OpenDir(c.State), ticket, overlay.JoinOptions{Port: c.Port, First: first})
		answered <- answer{result, err}
	}()
	var result answer
	select {
	case result = <-answered:
	case <-time.After(joinQuiet):
		// Somebody watches, and a gateway that is down looks like a program that hangs.
		fmt.Fprintf(cmd.ErrOrStderr(), "waiting for the gateway that made the ticket, at %s, for up to %v: meshd has to run there, and UDP to get through\n",
			endpointList(ticket.Seeds()), timeout)
		result = <-answered
	}
	if result.err != nil {
		return explainJoin(result.err, p)
	}
	printJoined(cmd, p, c, result.JoinResult)
	return nil
}

func printJoined(cmd *cobra.Command, p *places, c *conf.Config, result overlay.JoinResult) {
	w := cmd.OutOrStdout()
	fmt.Fprintf(w, "joined mesh %s as gateway %s of site %s with %s\n\n", result.Mesh, result.Gateway, result.Site, joinPrefixes(result.Prefixes))
	fmt.Fprintf(w, "  mesh ID      %s\n", result.MeshID)
	fmt.Fprintf(w, "  certificate  until %s\n", result.NotAfter.Local().Format(cli.TimeLayout))
	fmt.Fprintf(w, "  state        %s\n\n", c.State)
	fmt.Fprintf(w, "next: meshd run%s\n", p.flags())
	warnUnplugged(cmd, c, result.Prefixes, result.Gateway)
}

// warnUnplugged says at once what the status would say later of a prefix that
// is mistyped.
func warnUnplugged(cmd *cobra.Command, c *conf.Config, prefixes []netip.Prefix, gateway string) {
	if c.Device == overlay.DeviceTUN {
		printLines(cmd.ErrOrStderr(), lancheck.Warnings(prefixes, cmp.Or(c.Interface, overlay.DefaultInterface), gateway), false)
	}
}

// explainJoin knows what a join was about: somebody who should answer.
func explainJoin(err error, p *places) error {
	if errors.Is(err, overlay.ErrNoPath) || errors.Is(err, context.DeadlineExceeded) || isTimeout(err) {
		return cli.Hint(err, "see whether meshd runs there (meshd status) and whether UDP gets through to one of these addresses")
	}
	return explain(err, p)
}

// firstFlags describe the first gateway of an organisation.
type firstFlags struct {
	overlay.FirstGateway
	prefixes []string
}

func (f *firstFlags) add(cmd *cobra.Command) {
	cmd.Flags().StringVar(&f.Site, "site", "", "for a new organisation: name of this `SITE`")
	cmd.Flags().StringArrayVar(&f.prefixes, "prefix", nil, "for a new organisation: `CIDR` of a LAN of this site; may be repeated")
	cmd.Flags().StringVar(&f.Gateway, "gateway", "", "for a new organisation: `NAME` of this gateway (default gw-SITE)")
	cmd.MarkFlagsRequiredTogether("site", "prefix")
}

func (f *firstFlags) parse() (err error) {
	f.Prefixes, err = parsePrefixes(f.prefixes)
	return err
}

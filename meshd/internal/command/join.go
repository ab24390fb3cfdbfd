package command

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/diagnostics/inputerr"
	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/meshd/internal/lancheck"
	"github.com/planetmesh/planetmesh/meshd/internal/proxy"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// joinQuiet is how long a join waits before it prints progress: several intercontinental round
// trips.
const joinQuiet = 2 * time.Second

const joinTimeout = 30 * time.Second

func newJoin() *cobra.Command {
	var (
		p       paths
		timeout time.Duration
		first   firstFlags
	)
	cmd := &cobra.Command{
		Use:   "join TICKET|-",
		Short: "Join a mesh with a ticket",
		Long: `Join generates the keys of this gateway, redeems the ticket for a certificate, and stores both in
the state directory. It prints the command that starts the gateway.

With "-" it prompts for the ticket or reads it from standard input, which keeps it out of the
process list and the shell history. Quoting and line breaks added by mail or chat programs are
ignored. Join tries the addresses in the ticket, and the "seeds" of the configuration.
If all members are behind NATs, it joins through the first member that calls this machine: the issuer
calls the last address of a gateway that the ticket replaces, and meshd connect calls any address.

Join is idempotent, also while the gateway runs: if this machine has joined with the same ticket, it
changes nothing, prints "already joined" and succeeds. It replaces an ephemeral gateway that has
expired, was revoked or had another ticket, and never any other.`,
		Example: "  meshd join - < ticket.txt",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if timeout <= 0 {
				return cli.Usage(fmt.Errorf("--timeout %v: want a time above zero, such as 30s", timeout))
			}
			var ticket core.Ticket
			var err error
			if args[0] == "-" {
				ticket, err = readTicket(cmd)
			} else {
				ticket, err = ticketArgument(args[0])
			}
			if err := cmp.Or(err, first.parse()); err != nil {
				return err
			}
			// A ticket with a site prefix admits a new organisation, and names no site. Its Site is the organisation's name.
			if ticket.SitePrefix() != "" && first.Site == "" {
				return cli.Usage(fmt.Errorf("this ticket is for organisation %s: want --site %sNAME, and --prefix within %s",
					ticket.Site(), printable(ticket.SitePrefix()), joinPrefixes(ticket.Prefixes())))
			}
			return join(cmd, &p, ticket, first.FirstGateway, timeout)
		},
	}
	cmd.Flags().DurationVar(&timeout, "timeout", joinTimeout, "how long to wait for the issuer")
	first.add(cmd)
	p.addState(cmd)
	return cmd
}

// join redeems a ticket, and prints the result. It adds hints to the common failures.
func join(cmd *cobra.Command, p *paths, ticket core.Ticket, first core.FirstGateway, timeout time.Duration) error {
	c, err := p.load()
	if err != nil {
		return err
	}
	result, already, err := redeem(cmd, c, ticket, first, timeout)
	if errors.Is(err, core.ErrStateInUse) {
		return cli.Hint(err, "a gateway runs here that has joined with another ticket, or was revoked (meshd status); to replace it, stop it, move "+
			textfmt.ShellWord(c.State)+" away and join with a new ticket; "+secondGateway)
	}
	// Seeds are the issuer's addresses in the ticket. If all are private, the issuer is probably behind a NAT.
	// A wrong HTTPS_PROXY has its own hint in explainJoin.
	if errors.Is(err, core.ErrNoPath) && allPrivate(ticket.Seeds()) && inputerr.CodeOf(err) != inputerr.ProxySetting {
		return cli.Hint(err, fmt.Sprintf(`check that meshd runs there; if a router forwards a port to that gateway, `+
			`put seeds: ["PUBLIC-ADDRESS:PORT"] into %s here, and join again`, cmp.Or(c.File, defaultLocations().config)))
	}
	if err != nil {
		return explainJoin(err, p)
	}
	printJoined(cmd, p, c, result, already, ticket.Pool().IsValid())
	return nil
}

// redeem joins the mesh with a ticket. If the state directory has a gateway that joined with this ticket, redeem changes
// nothing and sets already. first is set only for a ticket that admits a new organisation.
func redeem(
	cmd *cobra.Command, c *conf.Config, ticket core.Ticket, first core.FirstGateway, timeout time.Duration,
) (_ core.JoinResult, already bool, _ error) {
	existing, joined := core.Joined(core.OpenDir(c.State), ticket)
	if joined && (first.Site == "" || first.Site == existing.Site) {
		return existing, true, nil
	}
	ctx, cancel := context.WithTimeout(cmd.Context(), timeout)
	defer cancel()
	type answer struct {
		core.JoinResult
		err error
	}
	answered := make(chan answer, 1)
	go func() { // ends with ctx at the latest
		result, err := joinAtOwnPort(ctx, c, ticket, first)
		answered <- answer{result, err}
	}()
	var result answer
	select {
	case result = <-answered:
	case <-time.After(joinQuiet):
		// Without a message, an issuer that is down looks like a hung program.
		fmt.Fprintf(cmd.ErrOrStderr(), "waiting for the gateway that made the ticket, at %s, for up to %v: meshd must run there and be reachable over UDP\n",
			endpointList(ticket.Seeds()), timeout)
		result = <-answered
	}
	return result.JoinResult, false, result.err
}

// joinAtOwnPort joins from the port that the gateway will have, because members behind NATs call that port of a gateway that
// they have lost. If another gateway of this host has the default port, any port serves.
func joinAtOwnPort(ctx context.Context, c *conf.Config, ticket core.Ticket, first core.FirstGateway) (core.JoinResult, error) {
	options := core.JoinOptions{Port: cmp.Or(c.Port, core.DefaultPort), First: first, Seeds: c.Seeds, SeedNames: c.SeedNames}
	if c.Device != core.DeviceTUN {
		options.Port = c.Port
	}
	result, err := core.Join(ctx, core.OpenDir(c.State), ticket, options)
	if c.Port == 0 && errors.Is(err, syscall.EADDRINUSE) {
		options.Port = 0
		return core.Join(ctx, core.OpenDir(c.State), ticket, options)
	}
	return result, err
}

// printJoined prints the result of a join, and the next command. already says that the gateway had joined before.
// pooled says that the gateway's prefix is an address from a pool, for which the host needs no route.
func printJoined(cmd *cobra.Command, p *paths, c *conf.Config, result core.JoinResult, already, pooled bool) {
	w := cmd.OutOrStdout()
	if already {
		fmt.Fprint(w, "already ")
	}
	fmt.Fprintf(w, "joined mesh %s as %s with %s\n\n", result.Mesh, ticketHolders(result.Gateway, result.Site, 0, result.Ephemeral), ticketGrant(result.Prefixes, false))
	fmt.Fprintf(w, "  mesh ID      %s\n", result.MeshID)
	fmt.Fprintf(w, "  certificate  until %s\n", result.NotAfter.Local().Format(cli.TimeLayout))
	fmt.Fprintf(w, "  state        %s\n\n", c.State)
	fmt.Fprintf(w, "next: %s\n", p.startCommand())
	if !pooled {
		warnUnrouted(cmd, c, result.Prefixes, result.Gateway)
	}
}

// warnUnrouted warns of granted prefixes that this host cannot serve. The user thus notices a mistyped prefix at once,
// and not only later in meshd status. With device netstack (no TUN interface), it also prints the other warnings about the proxy.
func warnUnrouted(cmd *cobra.Command, c *conf.Config, prefixes []netip.Prefix, gateway string) {
	if c.Device == core.DeviceTUN {
		lans := c.Map.Behind(prefixes) // undoes the prefix mapping (1:1 NAT), which gives the prefixes that the host sees
		warnings := lancheck.Warnings(lans, cmp.Or(c.Interface, core.DefaultInterface), gateway)
		printWarningBlock(cmd.ErrOrStderr(), warnings, false)
	}
	if c.Device == core.DeviceNetstack {
		printWarningBlock(cmd.ErrOrStderr(), proxy.Warnings(c, prefixes), false)
	}
}

// explainJoin is explain with a hint for an issuer that does not answer.
func explainJoin(err error, p *paths) error {
	if errors.Is(err, core.ErrNoPath) && inputerr.CodeOf(err) == inputerr.ProxySetting {
		return cli.Hint(err, "correct HTTPS_PROXY; if this site needs no proxy, unset it, and check that meshd runs there and that no firewall blocks UDP")
	}
	if errors.Is(err, core.ErrNoPath) || errors.Is(err, context.DeadlineExceeded) || isTimeout(err) {
		return cli.Hint(err, "check that meshd runs there (meshd status) and that no firewall blocks UDP to these addresses; "+
			"a site that has only an HTTP proxy needs HTTPS_PROXY here, and relayTLS: 443 there; "+
			"if only this machine is public, run meshd connect ITS-ADDRESS on a member while join waits")
	}
	return explain(err, p)
}

// firstFlags describe the first gateway of a new organisation. The ticket or the signed request of an organisation has
// only its name and its limits, so the organisation chooses the site, name and prefixes of that gateway itself.
type firstFlags struct {
	core.FirstGateway
	prefixes []string
}

func (f *firstFlags) add(cmd *cobra.Command) {
	cmd.Flags().StringVar(&f.Site, "site", "", "for a new organisation: name of this `SITE`")
	cmd.Flags().StringArrayVar(&f.prefixes, "prefix", nil, "for a new organisation: `CIDR` of a LAN of this site; may be repeated")
	cmd.Flags().StringVar(&f.Gateway, "gateway", "", "for a new organisation: `NAME` of this gateway (default gw-SITE)")
	cmd.Flags().Bool("closed", false, closedHelp)
	cmd.MarkFlagsRequiredTogether("site", "prefix")
}

func (f *firstFlags) parse() (err error) {
	f.Prefixes, err = parsePrefixes(f.prefixes)
	return err
}

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay"
)

func newTicket() *cobra.Command {
	var (
		p                   places
		req                 ctl.TicketRequest
		prefixes, endpoints []string
	)
	cmd := &cobra.Command{
		Use:   "ticket --site SITE --prefix CIDR... | ticket --gateway NAME --prefix CIDR...",
		Short: "Print a ticket with which another gateway joins, or grant a member more",
		Long: `Ticket prints a ticket: text with which one other gateway joins the mesh, with exactly this
site and these prefixes. It is a secret until it was used. It works on an issuer.

The running daemon makes it. If none runs, it is made from the state directory, and needs to know
under which addresses this gateway will be reached: "endpoints" of the configuration, or --endpoint.

Without --site, --gateway names a member, this gateway or another one, and no ticket is needed: the
member may announce the given prefixes besides what it may already. Nothing that it was granted is
taken away; a prefix that covers others takes their place. It gets its new certificate at once and
without an interruption, or when it is back. (With --site, a name that a member has makes a ticket
whose use replaces that member.)`,
		Example: `  meshd ticket --site 20 --prefix 192.168.20.0/24 --ttl 2h
  meshd ticket --gateway gw-20 --prefix 10.128.64.0/18
  meshd ticket --org kyoto-u --site-prefix kyoto- --prefix 10.20.0.0/16`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			var err error
			if req.Prefixes, err = parsePrefixes(prefixes); err != nil {
				return cli.Hint(err, "meshd ticket --help")
			}
			if cmd.Flags().Changed("org") && (req.Site == "" || req.SitePrefix == "") {
				return cli.Usage(errors.New("--org and --site-prefix must not be empty"))
			}
			if req.Site == "" {
				return widen(cmd, &p, ctl.GrantRequest{Gateway: req.Gateway, Prefixes: req.Prefixes})
			}
			if req.TTL <= 0 {
				return cli.Usage(fmt.Errorf("--ttl %v: want a time to live above zero, such as 24h", req.TTL))
			}
			seeds, names, err := parseEndpoints(endpoints)
			if err != nil {
				return cli.Hint(err, "meshd ticket --help")
			}
			found, err := lookUp(cmd.Context(), names)
			if err != nil {
				return err
			}
			seeds = append(seeds, found...)
			t, err := makeTicket(cmd.Context(), &p, req, seeds)
			if err != nil {
				return explain(err, &p)
			}
			printTicket(cmd, t)
			return nil
		},
	}
	flags := cmd.Flags()
	flags.StringVar(&req.Site, "site", "", "name of the other `SITE`")
	flags.StringArrayVar(&prefixes, "prefix", nil, "`CIDR` of a LAN of that site; may be repeated")
	flags.StringVar(&req.Gateway, "gateway", "", "`NAME` of the other gateway (default gw-SITE, gw-SITE-2, …), or of a member")
	flags.DurationVar(&req.TTL, "ttl", 24*time.Hour, "how long the ticket may be used")
	flags.BoolVar(&req.Relay, "relay", false, "let the other gateway pass packets on between gateways that do not reach each other; it needs a public address")
	flags.StringVar(&req.For, "for", "", "identity `KEY` that alone may use the ticket; meshd key prints it on the other gateway")
	flags.StringArrayVar(&endpoints, "endpoint", nil, "`ADDRESS:PORT` or NAME:PORT of this gateway, if no daemon runs; may be repeated")
	p.addState(cmd)
	p.addRun(cmd)
	require(cmd, "prefix")
	flags.StringVar(&req.Site, "org", "", "`NAME` of an organisation that gets the prefixes as its range, and issues for itself")
	flags.StringVar(&req.SitePrefix, "site-prefix", "", sitePrefixHelp)
	cmd.MarkFlagsOneRequired("site", "gateway", "org")
	cmd.MarkFlagsRequiredTogether("org", "site-prefix")
	cmd.MarkFlagsMutuallyExclusive("org", "site")
	cmd.MarkFlagsMutuallyExclusive("org", "gateway")
	return cmd
}

// makeTicket asks the daemon, or works on the state itself if no daemon has it.
func makeTicket(ctx context.Context, p *places, req ctl.TicketRequest, seeds []netip.AddrPort) (ctl.Ticket, error) {
	client, err := p.daemon(ctx)
	if err != nil {
		return ctl.Ticket{}, err
	}
	if client != nil {
		if len(seeds) > 0 {
			return ctl.Ticket{}, cli.Hint(
				errors.New("--endpoint is for tickets made while no daemon runs; this one knows its addresses"),
				"\"endpoints:\" in the configuration adds an address that the daemon cannot know",
			)
		}
		return client.Ticket(ctx, req)
	}
	c, err := p.load()
	if err != nil {
		return ctl.Ticket{}, err
	}
	// Who has not founded a mesh yet is not to start a daemon, or to look for addresses.
	if _, err := os.Stat(filepath.Join(c.State, "certificate")); errors.Is(err, fs.ErrNotExist) {
		return ctl.Ticket{}, fmt.Errorf("%s: %w", c.State, overlay.ErrNoState)
	}
	return offlineTicket(ctx, c, req, seeds)
}

// widen lets a member announce more, and says what came of it.
func widen(cmd *cobra.Command, p *places, req ctl.GrantRequest) error {
	for _, name := range []string{"ttl", "relay", "for", "endpoint"} {
		if cmd.Flags().Changed(name) {
			return cli.Hint(cli.Usage(fmt.Errorf("--%s is for tickets, which are for a --site", name)), "meshd ticket --help")
		}
	}
	g, err := makeGrant(cmd.Context(), p, req)
	if errors.Is(err, overlay.ErrUnknownGateway) || isUnknown(err) {
		return cli.Hint(err, "meshd status lists gateways; a ticket for a new one needs --site SITE")
	}
	if err != nil {
		return explain(err, p)
	}
	printGrant(cmd.OutOrStdout(), g)
	return nil
}

// isUnknown reports whether a daemon said that there is no such gateway.
func isUnknown(err error) bool {
	remote, ok := errors.AsType[*ctl.Error](err)
	return ok && remote.Status == http.StatusNotFound
}

// makeGrant asks the daemon, or works on the state itself if no daemon has it.
func makeGrant(ctx context.Context, p *places, req ctl.GrantRequest) (ctl.Grant, error) {
	client, err := p.daemon(ctx)
	if err != nil {
		return ctl.Grant{}, err
	}
	if client != nil {
		return client.Grant(ctx, req)
	}
	c, err := p.load()
	if err != nil {
		return ctl.Grant{}, err
	}
	w, err := overlay.WidenGrant(overlay.OpenDir(c.State), overlay.WidenRequest{Gateway: req.Gateway, Prefixes: req.Prefixes})
	if errors.Is(err, overlay.ErrStateInUse) {
		return ctl.Grant{}, cli.Hint(err, "name the run directory of the daemon that has it: --run DIR")
	}
	return ctl.GrantOf(w), err
}

func printGrant(w io.Writer, g ctl.Grant) {
	if len(g.Added) == 0 {
		fmt.Fprintf(w, "gateway %s of site %s had that already: %s\n", g.Gateway, g.Site, joinPrefixes(g.Prefixes))
	} else {
		fmt.Fprintf(w, "granted %s to gateway %s of site %s, which has now %s\n",
			joinPrefixes(g.Added), g.Gateway, g.Site, joinPrefixes(g.Prefixes))
	}
	printPending(w, g)
}

func printPending(w io.Writer, g ctl.Grant) {
	if g.Pending == "" {
		fmt.Fprintln(w, "the gateway has its certificate; nothing is left to do")
		return
	}
	fmt.Fprintf(w, "the gateway does not have its certificate yet: %s\n", printable(g.Pending))
	fmt.Fprintln(w, "it gets it within two minutes after it is reached again, at the latest when it renews; nothing is left to do")
}

// offlineTicket makes a ticket from the state directory.
func offlineTicket(ctx context.Context, c *conf.Config, req ctl.TicketRequest, seeds []netip.AddrPort) (ctl.Ticket, error) {
	if len(seeds) == 0 {
		found, err := lookUp(ctx, c.EndpointNames)
		if err != nil {
			return ctl.Ticket{}, err
		}
		seeds = slices.Concat(c.Endpoints, found)
	}
	if len(seeds) == 0 {
		return ctl.Ticket{}, cli.Hint(
			errors.New("no daemon runs that knows the addresses of this gateway"),
			"start it (meshd run), or name an address under which it will be reached: --endpoint ADDRESS:PORT",
		)
	}
	t, err := overlay.NewTicket(overlay.OpenDir(c.State), req.Overlay(), seeds)
	if errors.Is(err, overlay.ErrStateInUse) {
		return ctl.Ticket{}, cli.Hint(err, "name the run directory of the daemon that has it: --run DIR")
	}
	if err != nil {
		return ctl.Ticket{}, err
	}
	return ctl.TicketOf(t), nil
}

// printTicket prints the secret alone on standard output, and what people
// should know about it beside.
func printTicket(cmd *cobra.Command, t ctl.Ticket) {
	fmt.Fprintln(cmd.OutOrStdout(), t.Text)
	w := cmd.ErrOrStderr()
	if prefix, _ := cmd.Flags().GetString("site-prefix"); prefix != "" {
		fmt.Fprintf(w, "ticket for organisation %s with %s, good until %s, for one use\n", t.Site, joinPrefixes(t.Prefixes), t.Expiry.Local().Format(cli.TimeLayout))
		fmt.Fprintf(w, "next, on its first gateway: meshd join TICKET --site %sNAME --prefix CIDR && meshd run\n", prefix)
		return
	}
	fmt.Fprintf(w, "ticket for gateway %s of site %s with %s, good until %s, for one use\n",
		t.Gateway, t.Site, joinPrefixes(t.Prefixes), t.Expiry.Local().Format(cli.TimeLayout))
	fmt.Fprintln(w, "next, on the other gateway: meshd join TICKET && meshd run")
}

package command

import (
	"cmp"
	"errors"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/overlay/core"
)

const closedHelp = "has no effect, because every new organisation is closed"

func newInit() *cobra.Command {
	var (
		p                paths
		req              core.InitRequest
		prefixes, ranges []string
		ifMissing        bool
	)
	cmd := &cobra.Command{
		Use:   "init --mesh NAME --site SITE --prefix CIDR...",
		Short: "Create a mesh with this machine as its first gateway",
		Long: `Init creates a mesh with this machine as its first gateway. It writes the keys of the root CA (the
authority) and of the gateway to the state directory, and prints the recovery secret once.

The prefixes are the subnets of the LANs behind this gateway.`,
		Example: "  meshd init --mesh acme --site 10 --prefix 192.168.10.0/24",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			var err error
			if req.Prefixes, err = parsePrefixes(prefixes); err != nil {
				return cli.Hint(err, "meshd init --help")
			}
			if req.Organisation.Ranges, err = parsePrefixes(ranges); err != nil {
				return cli.Hint(err, "meshd init --help")
			}
			req.Organisation.Relay = true // the founder's organisation may always have relays
			c, err := p.load()
			if err != nil {
				return err
			}
			old, isGateway := core.Existing(core.OpenDir(c.State))
			if isGateway && ifMissing {
				return checkFounded(cmd.OutOrStdout(), req, old)
			}
			result, err := core.Init(core.OpenDir(c.State), req)
			if isGateway && errors.Is(err, core.ErrStateInUse) {
				running := fmt.Errorf("this machine already runs gateway %s of site %s in mesh %s", old.Gateway, old.Site, old.Mesh)
				return cli.Hint(running, "a gateway needs init or join only once, so skip this command; "+secondGateway)
			}
			if err != nil {
				return explain(err, &p)
			}
			printInit(cmd.OutOrStdout(), &p, c.State, req, result)
			warnUnrouted(cmd, c, req.Prefixes, result.Gateway)
			return nil
		},
	}
	flags := cmd.Flags()
	flags.StringVar(&req.Mesh, "mesh", "", "`NAME` of the mesh")
	flags.StringVar(&req.Site, "site", "", "name of this `SITE`")
	flags.StringArrayVar(&prefixes, "prefix", nil, "`CIDR` of a LAN of this site; may be repeated")
	flags.StringVar(&req.Gateway, "gateway", "", "`NAME` of this gateway (default gw-SITE)")
	flags.StringArrayVar(&req.Authorities, "authority", nil, "for a multi-party root CA, 3 to 7 times: `KEY` printed by meshd authority new")
	flags.StringVar(&req.Organisation.Name, "org", "", "for a multi-party root CA: `NAME` of this organisation")
	flags.StringVar(&req.Organisation.SitePrefix, "site-prefix", "", sitePrefixHelp)
	flags.StringArrayVar(&ranges, "range", nil, "`CIDR` of an address range of the organisation; may be repeated")
	flags.Bool("closed", false, closedHelp)
	flags.BoolVar(&ifMissing, "if-missing", false, "succeed without a change if this machine is that gateway of that mesh already")
	cmd.MarkFlagsRequiredTogether("authority", "org", "site-prefix", "range")
	p.addState(cmd)
	require(cmd, "mesh", "site", "prefix")
	return cmd
}

// checkFounded handles --if-missing on a machine that is a gateway already. It succeeds if that gateway, old, has the
// requested mesh, site and name.
func checkFounded(w io.Writer, req core.InitRequest, old core.JoinResult) error {
	description := fmt.Sprintf("this machine is gateway %s of site %s in mesh %s", old.Gateway, old.Site, old.Mesh)
	if old.Mesh != req.Mesh || old.Site != req.Site || old.Gateway != cmp.Or(req.Gateway, "gw-"+req.Site) {
		return cli.Hint(errors.New(description+"; nothing was changed"), "correct --mesh, --site or --gateway, or use another state directory")
	}
	fmt.Fprintf(w, "already founded: %s, with %s; nothing was changed\n", description, ticketGrant(old.Prefixes, false))
	return nil
}

func printInit(w io.Writer, p *paths, dir string, req core.InitRequest, result core.InitResult) {
	fmt.Fprintf(w, "mesh %s is founded, and this is its gateway %s of site %s\n\n", req.Mesh, result.Gateway, req.Site)
	fmt.Fprintf(w, "  mesh ID   %s\n", result.MeshID)
	fmt.Fprintf(w, "  prefixes  %s\n", joinPrefixes(req.Prefixes))
	fmt.Fprintf(w, "  state     %s\n\n", dir)
	if n := len(req.Authorities); n > 0 {
		fmt.Fprintf(w, "%d of its %d authorities sign for every further organisation and issuer. There is no recovery secret.\n\n", n/2+1, n)
		fmt.Fprintf(w, "next: %s\n      meshd certificate request --help\n", p.startCommand())
		return
	}
	fmt.Fprintf(w, `RECOVERY SECRET, shown this once and stored nowhere:

  %s

Write it down now and keep it away from this machine. It alone can replace the
keys of the authority if they are lost or stolen: meshd recover.

`, result.Recovery.Reveal())
	fmt.Fprintf(w, "next: %s\n", p.startCommand())
	fmt.Fprintf(w, "      meshd ticket%s --site SITE --prefix CIDR   for every further site\n", p.flags())
	fmt.Fprintln(w, "      meshd issuer add GATEWAY   once one has joined, so that the mesh outlives this machine")
}

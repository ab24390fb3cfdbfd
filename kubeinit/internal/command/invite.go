package command

import (
	"fmt"
	"net/netip"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/lent"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/plan"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/cluster"
)

// newInvite returns the operator's commands for lent nodes. The operator creates an invitation file, and sends that file to
// the owner of a server. The owner then runs kubeinit node join on the server.
func newInvite() *cobra.Command {
	cmd := &cobra.Command{Use: "invite", Short: "Invite owners to lend servers, without SSH access"}
	cmd.AddCommand(newInviteCreate(), newInviteList(), newInviteRevoke())
	return cmd
}

func newInviteCreate() *cobra.Command {
	var (
		i       cluster.Invite
		address string
	)
	cmd := &cobra.Command{
		Use:   "create NAME [-f FILE] --site SITE [--address ADDRESS] --out INVITATION",
		Short: "Write a single-use invitation for one server",
		Long: `Create reserves the node name and a pod range, and writes a file with which the server's owner runs kubeinit node
join. The file is a secret until it has been used, has expired or is revoked.

The node gets the region, zone and geography of its site. For a server in the LAN of a site with gateways, give its
address there; the gateways get a route to its pods. For a server anywhere else, name a site with mesh: node, which
needs no hosts; the server joins the mesh itself.`,
		Example: `  kubeinit invite create lab7 -f cluster.yaml --site kyoto --address 192.168.20.57 --out lab7.invitation
  kubeinit invite create lagos1 -f cluster.yaml --site lagos --ttl 7d --out lagos1.invitation`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			i.Name = args[0]
			if address != "" {
				if i.Address, err = netip.ParseAddr(address); err != nil {
					return cli.Usage(fmt.Errorf("--address %q: want an IP address", address))
				}
			}
			return i.Run(cmd.Context(), console(cmd))
		},
	}
	flags := cmd.Flags()
	addInventory(cmd, &i.File)
	flags.StringVar(&i.Site, "site", "", "the server's `SITE` in the inventory")
	flags.StringVar(&address, "address", "", "the server's `ADDRESS` in a LAN of the site; not for a site with mesh: node")
	flags.StringVarP(&i.Out, "out", "o", "", "write the `INVITATION` to this new file, with mode 0600")
	flags.DurationVar(&i.TTL, "ttl", 24*time.Hour, "how long the invitation can be used, at most 30d")
	flags.BoolVar(&i.BreakLock, "break-lock", false, "take the cluster lock even if another run holds it")
	cmd.MarkFlagsOneRequired("site")
	cmd.MarkFlagsOneRequired("out")
	return cmd
}

// invitationList is the output of invite list --json.
type invitationList struct {
	Version     int                `json:"version"`
	Invitations []listedInvitation `json:"invitations"`
}

// listedInvitation is a line of invite list.
type listedInvitation struct {
	Name string `json:"name"`
	plan.LentNode
	State   lent.State `json:"state"`
	Expires time.Time  `json:"expires"`
}

func newInviteList() *cobra.Command {
	var (
		file   string
		asJSON bool
	)
	cmd := &cobra.Command{
		Use:   "list [-f FILE]",
		Short: "List invitations and lent nodes",
		Long: `List shows each invitation until its node leaves or it is revoked. Its state is open, joined, expired, or used:
redeemed, but without a Node.`,
		Example: "  kubeinit invite list -f cluster.yaml",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return cluster.ListInvitations(cmd.Context(), console(cmd), file, func(records []lent.Record) error {
				return printInvitations(cmd, records, asJSON)
			})
		},
	}
	addInventory(cmd, &file)
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	return cmd
}

// printInvitations prints the records as a table or as JSON.
func printInvitations(cmd *cobra.Command, records []lent.Record, asJSON bool) error {
	all := []listedInvitation{} // an empty list is [] in JSON, not null
	for _, r := range records {
		all = append(all, listedInvitation{r.Config.Name, r.Config.Node(), r.State, r.Expires})
	}
	if asJSON {
		return textfmt.PrintJSON(cmd.OutOrStdout(), invitationList{Version: 1, Invitations: all})
	}
	w := tabwriter.NewWriter(cmd.OutOrStdout(), 0, 8, 2, ' ', 0)
	fmt.Fprintln(w, "NAME\tSTATE\tSITE\tADDRESS\tPODS\tEXPIRES")
	for _, i := range all {
		// The expiry limits only the use of the invitation, so it means nothing for a node that has joined.
		expires := ""
		if i.State != lent.Joined {
			expires = i.Expires.Local().Format(cli.TimeLayout)
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\n", i.Name, i.State, orDash(i.Site), i.Address, i.Pods, orDash(expires))
	}
	return w.Flush()
}

func newInviteRevoke() *cobra.Command {
	var a cluster.Options
	cmd := &cobra.Command{
		Use:   "revoke NAME [-f FILE] [--yes]",
		Short: "Revoke an invitation, and remove its node from the cluster",
		Long: `Revoke invalidates the invitation and frees its name and pod range. If the server has joined, its pods are
deleted, its Node is removed, and its kubelet can neither register again nor renew its certificate. The server itself
is not changed: its owner runs kubeinit node leave.`,
		Example: "  kubeinit invite revoke node04 -f cluster.yaml",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return cluster.RevokeInvitation(cmd.Context(), console(cmd), a, args[0])
		},
	}
	addInventory(cmd, &a.File)
	cmd.Flags().BoolVar(&a.Yes, "yes", false, "do not ask for confirmation")
	cmd.Flags().BoolVar(&a.BreakLock, "break-lock", false, "take the cluster lock even if another run holds it")
	return cmd
}

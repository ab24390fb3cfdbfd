package command

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/kubeinit/internal/certs"
	"github.com/planetmesh/planetmesh/kubeinit/internal/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/kubeadm"
	"github.com/planetmesh/planetmesh/kubeinit/internal/lent"
	"github.com/planetmesh/planetmesh/kubeinit/internal/mesh"
	"github.com/planetmesh/planetmesh/kubeinit/internal/outfile"
	"github.com/planetmesh/planetmesh/kubeinit/internal/ownership"
)

func newInvite() *cobra.Command {
	cmd := &cobra.Command{Use: "invite", Short: "Invite owners to lend servers, without SSH access"}
	cmd.AddCommand(newInviteCreate(), newInviteList(), newInviteRevoke())
	return cmd
}

// inviting are the options of invite create.
type inviting struct {
	file, name, site, out string
	address               netip.Addr
	ttl                   time.Duration
	breakLock             bool
}

// Bounds of an invitation's lifetime, and how long after it an interrupted join can be resumed.
const (
	minInvitationTTL = time.Second
	maxInvitationTTL = 30 * 24 * time.Hour
	resumeTTL        = 24 * time.Hour
)

func newInviteCreate() *cobra.Command {
	var (
		i       inviting
		address string
	)
	cmd := &cobra.Command{
		Use:   "create NAME -f FILE --site SITE [--address ADDRESS] --out INVITATION",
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
			if i.name = args[0]; address != "" {
				if i.address, err = netip.ParseAddr(address); err != nil {
					return cli.Usage(fmt.Errorf("--address %q: want an IP address", address))
				}
			}
			reach := func(ctx context.Context, s *session) error {
				return s.require(ctx, func(h *inventory.Host) bool {
					return i.address.IsValid() && slices.Contains(s.inv.Site(i.site).Gateways, h.Name)
				})
			}
			check := func(inv *inventory.Inventory) error { return cli.Usage(i.check(inv)) }
			return opening{file: i.file, check: check, reach: reach, locked: true, breakLock: i.breakLock}.use(cmd, func(ctx context.Context, s *session) error {
				return i.create(ctx, cmd.OutOrStdout(), s)
			})
		},
	}
	flags := cmd.Flags()
	addInventory(cmd, &i.file)
	flags.StringVar(&i.site, "site", "", "the server's `SITE` in the inventory")
	flags.StringVar(&address, "address", "", "the server's `ADDRESS` in a LAN of the site; not for a site with mesh: node")
	flags.StringVarP(&i.out, "out", "o", "", "write the `INVITATION` to this new file, with mode 0600")
	flags.DurationVar(&i.ttl, "ttl", 24*time.Hour, "how long the invitation can be used, at most 30d")
	flags.BoolVar(&i.breakLock, "break-lock", false, "take the cluster lock even if another run holds it")
	cmd.MarkFlagsOneRequired("site")
	cmd.MarkFlagsOneRequired("out")
	return cmd
}

// check refuses what the command line and the inventory alone rule out.
func (i *inviting) check(inv *inventory.Inventory) error {
	site := inv.Site(i.site)
	_, outErr := os.Lstat(i.out)
	switch {
	case i.ttl < minInvitationTTL || i.ttl > maxInvitationTTL:
		return fmt.Errorf("--ttl %v: want 1s to 30d", i.ttl)
	case outErr == nil:
		return fmt.Errorf("--out %s exists already", i.out)
	case inv.Host(i.name) != nil:
		return fmt.Errorf("%s is a host of the inventory; a lent server needs another name", i.name)
	case inv.Cluster.CNI.Mode != inventory.CNIRoutes || inv.Second() != nil:
		return errors.New("lent nodes need kubeinit's own pod network (cni: routes) with one address family")
	case site == nil:
		return cli.Hint(fmt.Errorf("there is no site %q in %s", i.site, i.file), fmt.Sprintf("for a new place, add it below sites: - {name: %s, mesh: node}", i.site))
	}
	return errors.Join(lent.CheckName(i.name), i.checkAddress(inv, site))
}

func (i *inviting) checkAddress(inv *inventory.Inventory, site *inventory.Site) error {
	taken := slices.IndexFunc(inv.Hosts, func(h inventory.Host) bool { return h.NodeIP == i.address })
	switch {
	case site.Mesh == inventory.MeshNode && i.address.IsValid():
		return fmt.Errorf("--address: site %s has mesh: node, so the server gets its address from the mesh", site.Name)
	case site.Mesh == inventory.MeshNode:
		return nil
	case site.Mesh != inventory.MeshMeshd || len(site.Gateways) == 0:
		return fmt.Errorf("site %s has no gateway with meshd, so kubeinit cannot route a pod range there", site.Name)
	case !slices.ContainsFunc(site.Prefixes, func(p netip.Prefix) bool {
		return p.Contains(i.address) && !inventory.IsNetworkOrBroadcast(i.address, p)
	}):
		return cli.Hint(fmt.Errorf("--address: want the server's address in %v, the LAN of site %s", site.Prefixes, site.Name), "for a server elsewhere, name a site with mesh: node")
	case taken >= 0:
		return fmt.Errorf("--address %s is that of the host %s", i.address, inv.Hosts[taken].Name)
	}
	return nil
}

// checkFree refuses a name or an address that the cluster has.
func (i *inviting) checkFree(ctx context.Context, l *lending) error {
	for _, r := range l.records {
		if r.Config.Name == i.name || r.Config.Node().Address == i.address {
			return cli.Hint(fmt.Errorf("%s at %s has an invitation already; its state is %s", r.Config.Name, r.Config.Node().Address, r.State),
				fmt.Sprintf("to replace it, first: kubeinit invite revoke %s -f %s", r.Config.Name, i.file))
		}
	}
	node, err := kube.Get[kubeobj.Node](ctx, l.api, "node", i.name)
	if node != nil {
		return fmt.Errorf("the cluster has a node named %s already", i.name)
	}
	return err
}

func (i *inviting) create(ctx context.Context, w io.Writer, s *session) error {
	l, err := openLending(ctx, s)
	if err != nil {
		return err
	}
	if err := i.checkFree(ctx, l); err != nil {
		return err
	}
	var issuers mesh.Issuers
	if !i.address.IsValid() {
		if issuers, err = mesh.FindIssuers(ctx, s.inv, s.hosts); err != nil {
			return err
		}
		if err := issuers.CheckName(ctx, i.name); err != nil {
			return err
		}
	}
	if err := l.decisions.Lend(s.inv, i.name, i.site, i.address); err != nil {
		return err
	}
	var invitation *lent.Invitation
	// The file comes first, so that a path that cannot be written changes nothing.
	if err := outfile.Write(i.out, 0o600, outfile.Never, func(file io.Writer) (err error) {
		if invitation, err = i.issue(ctx, l, issuers); err == nil {
			_, err = file.Write(invitation.Encode())
		}
		if err != nil {
			err = errors.Join(err, l.release(context.WithoutCancel(ctx), i.name))
		}
		return err
	}); err != nil {
		return err
	}
	n := invitation.Config.Node()
	fmt.Fprintf(w, "%s invites %s to cluster %s: site %s, address %s, pods %s\n", i.out, i.name, s.inv.Cluster.Name, n.Site, n.Address, n.Pods)
	fmt.Fprintf(w, "it can be used once, until %s; the cluster's CA is %s\n", invitation.Expires.Local().Format(cli.TimeLayout), ownership.Hashes(invitation.CA)[0])
	fmt.Fprintln(w, "next: send it to the owner in private; on the server, as root: kubeinit node join INVITATION --cpu CPUS --memory SIZE")
	return nil
}

// issue makes the cluster ready for the node. The ticket comes last, when the record says what to revoke.
func (i *inviting) issue(ctx context.Context, l *lending, issuers mesh.Issuers) (*lent.Invitation, error) {
	if err := l.store(ctx, i.site); err != nil {
		return nil, err
	}
	plane, err := l.api.Plane(ctx)
	if err != nil {
		return nil, err
	}
	ca, caErr := plane.ReadFile(ctx, ownership.CAFile)
	token, tokenErr := kubeadm.NewToken(rand.Reader)
	if err := errors.Join(caErr, tokenErr); err != nil {
		return nil, err
	}
	v := &lent.Invitation{Expires: time.Now().Add(i.ttl).UTC().Truncate(time.Second), Token: token.Secret(), Config: lent.NewConfig(l.inv, *l.decisions, i.name)}
	if v.CA, err = kubeadm.Authority(ca); err != nil {
		return nil, err
	}
	var c lent.Credentials
	if c.Client, c.Serving, err = certs.NodePairs(ctx, l.api, v.Config.Host(), v.Expires.Add(resumeTTL)); err != nil {
		return nil, err
	}
	if err := lent.Create(ctx, l.api, v.Config, token, v.Expires, c); err != nil || issuers == nil {
		return v, err
	}
	v.Ticket, err = issuers.Ticket(ctx, i.name, v.Config.Node().Pods, i.ttl)
	return v, err
}

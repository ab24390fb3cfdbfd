package cluster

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

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/internal/system/outfile"
	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/certs"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/lent"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/mesh"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/ownership"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/kubeadm"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// Invite creates the invitation with which an owner lends a server. The invitation is a file that the operator sends to
// the owner. It has the node's configuration, the cluster's CA and a bootstrap token, and can be used once. The cluster
// keeps a record of each invitation, with its state.
//
// With Address, the server is in the LAN of a site, behind that site's gateway. Without Address, the server becomes a
// member of the mesh, and the invitation also has a ticket.
type Invite struct {
	File       string        // the path of the inventory
	Name, Site string        // of the node
	Address    netip.Addr    // in the site's LAN; invalid for a site with mesh: node
	Out        string        // the file of the invitation, which must not exist
	TTL        time.Duration // how long the invitation is valid
	BreakLock  bool
}

// Run reserves the node's name and pod range, and writes the invitation.
func (i *Invite) Run(ctx context.Context, c Console) error {
	// A server in a site's LAN needs routes on the gateways of that site, so those gateways must be reachable.
	reach := func(ctx context.Context, s *session) error {
		return s.requireHosts(ctx, func(h *inventory.Host) bool {
			return i.Address.IsValid() && slices.Contains(s.inv.Site(i.Site).Gateways, h.Name)
		})
	}
	check := func(inv *inventory.Inventory) error { return cli.Usage(i.check(inv)) }
	config := sessionConfig{file: i.File, check: check, selectHosts: reach, locked: true, breakLock: i.BreakLock}
	return config.withSession(ctx, c, func(ctx context.Context, s *session) error {
		return i.create(ctx, c.Out, s)
	})
}

// minInvitationTTL and maxInvitationTTL bound an invitation's lifetime. An interrupted join can be resumed for resumeTTL
// after the expiry.
const (
	minInvitationTTL = time.Second
	maxInvitationTTL = 30 * 24 * time.Hour
	resumeTTL        = 24 * time.Hour
)

// check validates the options against the inventory.
func (i *Invite) check(inv *inventory.Inventory) error {
	site := inv.Site(i.Site)
	_, outErr := os.Lstat(i.Out)
	switch {
	case i.TTL < minInvitationTTL || i.TTL > maxInvitationTTL:
		return fmt.Errorf("--ttl %v: want 1s to 30d", i.TTL)
	case outErr == nil:
		return fmt.Errorf("--out %s exists already", i.Out)
	case inv.Host(i.Name) != nil:
		return fmt.Errorf("%s is a host of the inventory; a lent server needs another name", i.Name)
	case inv.Cluster.CNI.Mode != inventory.CNIRoutes || inv.Second() != nil:
		return errors.New("lent nodes need kubeinit's own pod network (cni: routes) with one address family")
	case site == nil:
		return cli.Hint(fmt.Errorf("there is no site %q in %s", i.Site, i.File), fmt.Sprintf("for a new place, add it below sites: - {name: %s, mesh: node}", i.Site))
	}
	return errors.Join(lent.CheckName(i.Name), i.checkAddress(inv, site))
}

// checkAddress validates --address. A site with mesh: node takes no address. Any other site needs a gateway with meshd,
// and an address in its LAN that no host of the inventory has.
func (i *Invite) checkAddress(inv *inventory.Inventory, site *inventory.Site) error {
	taken := slices.IndexFunc(inv.Hosts, func(h inventory.Host) bool { return h.NodeIP == i.Address })
	isHostAddressIn := func(p netip.Prefix) bool {
		return p.Contains(i.Address) && !inventory.IsNetworkOrBroadcast(i.Address, p)
	}
	switch {
	case site.Mesh == inventory.MeshNode && i.Address.IsValid():
		return fmt.Errorf("--address: site %s has mesh: node, so the server gets its address from the mesh", site.Name)
	case site.Mesh == inventory.MeshNode:
		return nil
	case site.Mesh != inventory.MeshMeshd || len(site.Gateways) == 0:
		return fmt.Errorf("site %s has no gateway with meshd, so kubeinit cannot route a pod range there", site.Name)
	case !slices.ContainsFunc(site.Prefixes, isHostAddressIn):
		lans := textfmt.List(site.Prefixes, len(site.Prefixes))
		return cli.Hint(fmt.Errorf("--address: want the server's address in %s, the LAN of site %s", lans, site.Name),
			"for a server elsewhere, name a site with mesh: node")
	case taken >= 0:
		return fmt.Errorf("--address %s is that of the host %s", i.Address, inv.Hosts[taken].Name)
	}
	return nil
}

// checkFree refuses a name or an address that another invitation has, and a name that a Node has.
func (i *Invite) checkFree(ctx context.Context, l *lending) error {
	for _, r := range l.records {
		if r.Config.Name == i.Name || r.Config.Node().Address == i.Address {
			return cli.Hint(fmt.Errorf("%s at %s has an invitation already; its state is %s", r.Config.Name, r.Config.Node().Address, r.State),
				fmt.Sprintf("to replace it, first: kubeinit invite revoke %s -f %s", r.Config.Name, i.File))
		}
	}
	node, err := kube.Get[kubeobj.Node](ctx, l.api, "node", i.Name)
	if node != nil {
		return fmt.Errorf("the cluster has a node named %s already", i.Name)
	}
	return err
}

// create reserves the node's name and pod range, writes the invitation to i.Out, and prints the next steps to w.
// If the invitation cannot be issued, create releases the reservation.
func (i *Invite) create(ctx context.Context, w io.Writer, s *session) error {
	l, err := openLending(ctx, s)
	if err != nil {
		return err
	}
	if err := i.checkFree(ctx, l); err != nil {
		return err
	}
	var issuers mesh.Issuers
	if !i.Address.IsValid() { // the server becomes a member of the mesh, and needs a ticket from an issuer
		if issuers, err = mesh.FindIssuers(ctx, s.inv, s.hosts); err != nil {
			return err
		}
		if err := issuers.CheckName(ctx, i.Name); err != nil {
			return err
		}
	}
	// Lend reserves the name and a pod range only in memory. issue stores that reservation on the control planes.
	if err := l.decisions.Lend(s.inv, i.Name, i.Site, i.Address); err != nil {
		return err
	}
	var invitation *lent.Invitation
	// The file is opened first, so that a path that cannot be written changes nothing in the cluster.
	if err := outfile.Write(i.Out, 0o600, outfile.Never, func(file io.Writer) (err error) {
		if invitation, err = i.issue(ctx, l, issuers); err == nil {
			_, err = file.Write(invitation.Encode())
		}
		if err != nil {
			err = errors.Join(err, l.release(context.WithoutCancel(ctx), i.Name))
		}
		return err
	}); err != nil {
		return err
	}
	n := invitation.Config.Node()
	fmt.Fprintf(w, "%s invites %s to cluster %s: site %s, address %s, pods %s\n", i.Out, i.Name, s.inv.Cluster.Name, n.Site, n.Address, n.Pods)
	fmt.Fprintf(w, "it can be used once, until %s; the cluster's CA is %s\n", invitation.Expires.Local().Format(cli.TimeLayout), ownership.Hashes(invitation.CA)[0])
	fmt.Fprintln(w, "next: send it to the owner in private; on the server, as root: kubeinit node join INVITATION --cpu CPUS --memory SIZE")
	return nil
}

// issue prepares the cluster for the node, and returns the invitation. It stores the reservation, and creates the bootstrap
// token, the node's certificates and the record of the invitation. If issuers is not nil, issue also gets a ticket for the mesh.
// The ticket comes last, so that no ticket exists without a record that says what to revoke.
func (i *Invite) issue(ctx context.Context, l *lending, issuers mesh.Issuers) (*lent.Invitation, error) {
	if err := l.store(ctx, i.Site); err != nil {
		return nil, err
	}
	plane, err := l.api.ReadyControlPlane(ctx)
	if err != nil {
		return nil, err
	}
	ca, caErr := plane.ReadFile(ctx, ownership.CAFile)
	token, tokenErr := kubeadm.NewToken(rand.Reader)
	if err := errors.Join(caErr, tokenErr); err != nil {
		return nil, err
	}
	v := &lent.Invitation{Expires: time.Now().Add(i.TTL).UTC().Truncate(time.Second), Token: token.Secret(), Config: lent.NewConfig(l.inv, *l.decisions, i.Name)}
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
	v.Ticket, err = issuers.Ticket(ctx, i.Name, v.Config.Node().Pods, i.TTL)
	return v, err
}

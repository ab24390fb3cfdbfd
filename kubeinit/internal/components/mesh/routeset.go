package mesh

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"reflect"
	"strings"

	"github.com/planetmesh/planetmesh/kubeinit/internal/config/podnet"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/plan"
)

// PodRoutes returns the steps with which gateways and members announce the pod ranges of their sites. second is the pod
// network of the second address family, if the cluster has one.
//
// An announcement takes two steps: a grant for the prefix, and a route set. A route set is a named group of routes that meshd
// gets at run time. It has the prefixes to announce to other sites, and the LAN routes from the gateway to each node's pods.
func PodRoutes(inv *inventory.Inventory, hosts map[string]host.Host, d plan.Decisions, network podnet.Network, second ...podnet.Network) (phase.List, error) {
	b := &builder{inv: inv, hosts: hosts}
	var errs []error
	for _, s := range inv.Sites {
		switch s.Mesh {
		case inventory.MeshMeshd:
			if d.PodBlocks[s.Name].IsValid() { // a site that never had a node has no block
				errs = append(errs, b.addGatewayRouteSets(s, network, second))
			}
		case inventory.MeshNode:
			b.addMemberRouteSets(s, d)
		case inventory.MeshOpenVPN:
			b.addAttachmentGrant(s, d)
		}
	}
	return b.steps, errors.Join(errs...)
}

// addGatewayRouteSets has each gateway of a site announce the site's pod blocks: it adds a grant for each block, and the route set.
func (b *builder) addGatewayRouteSets(s inventory.Site, network podnet.Network, second []podnet.Network) error {
	set, err := podnet.RouteSetOf(network, s.Name, second...)
	if err != nil {
		return err
	}
	for _, gateway := range s.Gateways {
		for i, block := range set.Announce {
			name := "grant"
			if i > 0 { // the block of the second address family
				name = "second-grant"
			}
			b.steps.Add(phase.PodNet, gateway, name, &grant{block: block, gateways: issuerCandidates(b.inv, b.hosts)})
		}
		b.steps.Add(phase.PodNet, gateway, "routeset", &routeSet{name: podnet.RouteSetName(network.Cluster), set: set})
	}
	return nil
}

// addMemberRouteSets has each node of a site without a gateway announce its own pods.
func (b *builder) addMemberRouteSets(s inventory.Site, d plan.Decisions) {
	for _, h := range b.inv.Nodes() {
		pods := d.NodeRanges[h.Name]
		if h.Site != s.Name || !pods.IsValid() {
			continue
		}
		b.steps.Add(phase.PodNet, h.Name, "grant", &grant{block: pods, gateways: issuerCandidates(b.inv, b.hosts)})
		b.steps.Add(phase.PodNet, h.Name, "routeset", &routeSet{
			name: podnet.RouteSetName(d.Cluster), set: podnet.RouteSet{Announce: []netip.Prefix{pods}, LAN: []podnet.LANRoute{}},
		})
	}
}

// addAttachmentGrant adds the only step that kubeinit can do for a site behind an OpenVPN router:
// it grants the site's pod block to the gateway at the other end of the tunnel.
func (b *builder) addAttachmentGrant(s inventory.Site, d plan.Decisions) {
	block := d.PodBlocks[s.Name]
	if isAttached(b.inv, s) && b.inv.Host(s.Via) != nil && block.IsValid() {
		b.steps.Add(phase.PodNet, s.Via, "grant-"+s.Name, &grant{block: block, gateways: issuerCandidates(b.inv, b.hosts)})
	}
}

// routeSet is the action that keeps a named route set in the meshd of a gateway.
type routeSet struct {
	name string
	set  podnet.RouteSet
}

// routeSetTitle begins the step's title. Journals store the title, so it must not change.
const routeSetTitle = "route set "

// String is the title of the step.
func (r *routeSet) String() string { return routeSetTitle + r.name + " of meshd" }

// OfOtherClusters returns a filter for the journal of a gateway that several clusters share. The filter selects the entries
// that have put the route set of any other cluster.
func OfOtherClusters(cluster string) func(journal.Transaction) bool {
	own := (&routeSet{name: podnet.RouteSetName(cluster)}).String()
	return func(d journal.Transaction) bool { return strings.HasPrefix(d.Action, routeSetTitle) && d.Action != own }
}

// Observe compares the wanted route set with the set of that name in meshd.
func (r *routeSet) Observe(ctx context.Context, h host.Host) ([]phase.Change, error) {
	out, err := h.Run(ctx, host.Command{Args: []string{"meshd", "routeset", "list", "--json"}})
	if err != nil {
		return nil, err
	}
	var all struct {
		RouteSets []struct {
			Name string `json:"name"`
			podnet.RouteSet
		} `json:"routeSets"`
	}
	if err := json.Unmarshal([]byte(out.Stdout), &all); err != nil {
		return nil, fmt.Errorf("%s: meshd routeset list: %w", h.Name(), err)
	}
	change := phase.Change{What: r.String(), To: fmt.Sprintf("announce %v, %d LAN routes", r.set.Announce, len(r.set.LAN))}
	for _, s := range all.RouteSets {
		if s.Name != r.name {
			continue
		}
		if reflect.DeepEqual(s.Announce, r.set.Announce) && reflect.DeepEqual(s.LAN, r.set.LAN) {
			return nil, nil
		}
		change.From = fmt.Sprintf("announce %v, %d LAN routes", s.Announce, len(s.LAN))
	}
	return []phase.Change{change}, nil
}

// command returns the action that puts the route set. Its rollback deletes the set, and also succeeds if the set is gone.
func (r *routeSet) command() action.Command {
	return action.Command{
		Name:     r.String(),
		Do:       [][]string{{"meshd", "routeset", "put", r.name}},
		Rollback: [][]string{{"sh", "-c", "meshd routeset delete " + host.Quote(r.name) + " || ! meshd routeset show " + host.Quote(r.name)}},
		Stdin:    func() io.Reader { return bytes.NewReader(r.set.JSON()) },
	}
}

// Apply puts the set.
func (r *routeSet) Apply(ctx context.Context, h host.Host, log func(string)) error {
	return r.command().Apply(ctx, h, log)
}

// Verify observes again.
func (r *routeSet) Verify(ctx context.Context, h host.Host) error {
	changes, err := r.Observe(ctx, h)
	if err == nil && len(changes) > 0 {
		err = errors.New("meshd does not have the route set")
	}
	return err
}

// Undo deletes the route set.
func (r *routeSet) Undo(ctx context.Context, h host.Host) error { return r.command().Undo(ctx, h) }

package mesh

import (
	"context"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"sync"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/mesh/meshstatus"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/podnet"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/plan"
)

// ManualSteps is what the operator must do for the pods of a site behind an OpenVPN router. Such a site does not run meshd.
// Its router has a tunnel to a gateway, and an attachment in that gateway's configuration lists the prefixes behind the tunnel.
//
// Other sites reach the pods if three things hold:
//
//  1. The gateway has a grant for the site's pod block.
//  2. The attachment lists the pod block.
//  3. The router has a route to the pod range of each node.
//
// kubeinit can only add the grant: it does not write the gateway's configuration, and cannot log in to the router.
type ManualSteps struct {
	Site    string `json:"site"`
	Gateway string `json:"gateway"` // the gateway that the router is attached to
	// Missing describes what is known to be missing. It omits what cannot be checked, such as the
	// router's routes before any pod network exists.
	Missing []string `json:"missing,omitempty"`
	// Text has the commands to type, with comments that say where.
	Text string `json:"text"`
}

// Finding says what is missing in one sentence.
func (b *ManualSteps) Finding() string {
	return fmt.Sprintf("the pods of site %s, which is behind an OpenVPN router, are unreachable from other sites: %s", b.Site, strings.Join(b.Missing, "; "))
}

// ReadManualSteps returns the outstanding manual steps for each site, in inventory order. It
// skips hosts that are not connected.
func ReadManualSteps(ctx context.Context, inv *inventory.Inventory, d plan.Decisions, hosts map[string]host.Host) ([]ManualSteps, error) {
	n := podnet.NetworkOf(inv, d)
	var out []ManualSteps
	for _, s := range inv.Sites {
		block := d.PodBlocks[s.Name]
		if !isAttached(inv, s) || !block.IsValid() {
			continue
		}
		o := openVPNSite{inv: inv, network: n, site: s, block: block, hosts: hosts}
		o.found = podnet.OpenVPN{Gateway: s.Via, Host: s.Via, Interface: s.Router.Interface}
		o.checkGateway(ctx)
		o.checkRouter(ctx)
		text, err := podnet.Instructions(n, s.Name, o.found)
		if err != nil {
			return nil, err
		}
		if text != "" {
			out = append(out, ManualSteps{Site: s.Name, Gateway: o.found.Host, Missing: o.missing, Text: text})
		}
	}
	return out, nil
}

// isAttached reports whether a site has nodes behind an OpenVPN router that is attached to a gateway, and the pod network
// uses routes. The pods of such a site need manual steps.
func isAttached(inv *inventory.Inventory, s inventory.Site) bool {
	return s.Mesh == inventory.MeshOpenVPN && s.Via != "" && inv.Cluster.CNI.Mode == inventory.CNIRoutes &&
		slices.ContainsFunc(inv.Nodes(), func(h *inventory.Host) bool { return h.Site == s.Name })
}

// openVPNSite collects what is configured, and what is missing, for the pods of one site behind an OpenVPN router.
type openVPNSite struct {
	inv     *inventory.Inventory
	network podnet.Network
	site    inventory.Site
	block   netip.Prefix // the pod block of the site
	hosts   map[string]host.Host
	found   podnet.OpenVPN // what the checks have found, from which podnet.Instructions derives the commands
	missing []string       // becomes ManualSteps.Missing
}

func (o *openVPNSite) addMissing(format string, args ...any) {
	o.missing = append(o.missing, fmt.Sprintf(format, args...))
}

// checkGateway checks that the gateway at the other end of the tunnel may announce the pod block, and that the router's
// attachment has the block. It does nothing if the gateway is not a connected host.
func (o *openVPNSite) checkGateway(ctx context.Context) {
	h := o.hosts[o.site.Via]
	if h == nil {
		return
	}
	s, err := readStatus(ctx, h)
	if err != nil {
		o.addMissing("%v", err)
		return
	}
	if isName(s.Self.Gateway) {
		o.found.Gateway = s.Self.Gateway
	}
	o.found.Granted = covers(s.Self.Granted, o.block)
	if !o.found.Granted {
		o.addMissing("%s may not announce %s", o.found.Host, o.block)
	}
	i := slices.IndexFunc(s.Attachments, o.isSiteAttachment)
	if i < 0 {
		o.addMissing("no attachment of %s has %s", o.found.Host, o.site.Prefixes[0])
		return
	}
	a := s.Attachments[i]
	if isName(a.Name) {
		o.found.Attachment, o.found.Prefixes = a.Name, a.Prefixes
	}
	o.found.Attached = covers(a.Prefixes, o.block)
	if !o.found.Attached {
		o.addMissing("the attachment %s of %s does not have %s", o.found.Attachment, o.found.Host, o.block)
	}
}

// isSiteAttachment reports whether an attachment of the gateway covers one of the site's prefixes.
func (o *openVPNSite) isSiteAttachment(a meshstatus.Attachment) bool {
	return slices.ContainsFunc(o.site.Prefixes, func(p netip.Prefix) bool { return covers(a.Prefixes, p) })
}

// nameForm restricts names that appear in commands for the operator, so that a host cannot
// inject commands.
var nameForm = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$`)

func isName(s string) bool { return nameForm.MatchString(s) }

// covers reports whether one of the prefixes holds p.
func covers(prefixes []netip.Prefix, p netip.Prefix) bool {
	return slices.ContainsFunc(prefixes, func(q netip.Prefix) bool { return q.Bits() <= p.Bits() && q.Contains(p.Addr()) })
}

// checkRouter checks that the router forwards between each node's pods and other sites. From a node of another site, it
// pings the first address of each pod range, which is the address of the node's pod bridge. A node on which kubeinit has not
// set up the pod network cannot be checked.
func (o *openVPNSite) checkRouter(ctx context.Context) {
	if len(o.missing) > 0 { // the gateway passes no traffic of the pods, whatever the router does
		return
	}
	var nodes []podnet.Node
	for _, n := range o.network.Nodes {
		if n.Site == o.site.Name && o.inv.Host(n.Name) != nil {
			nodes = append(nodes, n)
		}
	}
	from, source := o.pingSource(ctx)
	if from == nil {
		return
	}
	reached, checked := make([]bool, len(nodes)), make([]bool, len(nodes))
	var wg sync.WaitGroup
	for i, n := range nodes {
		wg.Go(func() {
			checked[i] = hasPodNetwork(ctx, o.hosts[n.Name])
			if checked[i] {
				reached[i] = podsReachable(ctx, from, source, n)
			}
		})
	}
	wg.Wait()
	for i, n := range nodes {
		if checked[i] && !reached[i] {
			o.addMissing("no reply from the pods of %s (%s) to %s: check the router's routes", n.Name, n.Range, from.Name())
		}
	}
	allReached := !slices.Contains(checked, false) && !slices.Contains(reached, false)
	if allReached { // the whole path is configured
		o.found.Granted, o.found.Attached, o.found.Routed = true, true, true
	}
}

// pingSource picks the node that sends the pings: a node of another site that has a pod network. from is nil if there is none.
// A node whose pod bridge exists is preferred. source is then the address of that bridge, so that the ping also tests the
// return path to pods. Otherwise source is invalid.
func (o *openVPNSite) pingSource(ctx context.Context) (from host.Host, source netip.Addr) {
	for _, n := range o.network.Nodes {
		h := o.hosts[n.Name]
		if n.Site == o.site.Name || !hasPodNetwork(ctx, h) {
			continue
		}
		bridge := n.Range.Addr().Next()
		out, err := h.Run(ctx, host.Command{Args: []string{"ip", "-o", "address", "show", "to", bridge.String()}})
		if err == nil && strings.TrimSpace(out.Stdout) != "" {
			return h, bridge
		}
		if from == nil {
			from = h
		}
	}
	return from, netip.Addr{}
}

// hasPodNetwork reports whether the script of the pod network passes its check on a host. h may be nil.
func hasPodNetwork(ctx context.Context, h host.Host) bool {
	if h == nil {
		return false
	}
	_, err := h.Run(ctx, host.Command{Args: []string{podnet.ScriptFile, "check"}})
	return err == nil
}

// podsReachable reports whether packets for a node's pod range arrive there. Either the bridge
// replies or, if it does not exist yet, the node sends an ICMP error.
func podsReachable(ctx context.Context, from host.Host, source netip.Addr, n podnet.Node) bool {
	bridge := n.Range.Addr().Next()
	args := []string{"ping", "-n", "-c", "3", "-i", "0.3", "-W", "2", bridge.String()}
	if source.IsValid() {
		args = slices.Insert(args, len(args)-1, "-I", source.String())
	}
	// ping exits with 1 both without a reply and after an ICMP error from the node.
	out, _ := from.Run(ctx, host.Command{Args: args})
	return strings.Contains(out.Stdout, "bytes from "+bridge.String()+":") || strings.Contains(out.Stdout, "From "+n.Address.String()+" ")
}

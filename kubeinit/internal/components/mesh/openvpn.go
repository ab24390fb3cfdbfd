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

// ManualSteps is what the operator must do for the pods of a site behind an OpenVPN router:
// kubeinit does not write meshd's configuration, and cannot log in to the router.
type ManualSteps struct {
	Site    string `json:"site"`
	Gateway string `json:"gateway"` // that the router is attached to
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
		l := openVPNSite{inv: inv, network: n, site: s, block: block, hosts: hosts}
		l.at = podnet.OpenVPN{Gateway: s.Via, Host: s.Via, Interface: s.Router.Interface}
		l.gateway(ctx)
		l.router(ctx)
		text, err := podnet.Instructions(n, s.Name, l.at)
		if err != nil {
			return nil, err
		}
		if text != "" {
			out = append(out, ManualSteps{Site: s.Name, Gateway: l.at.Host, Missing: l.missing, Text: text})
		}
	}
	return out, nil
}

// isAttached reports whether the pods of a site need manual steps.
func isAttached(inv *inventory.Inventory, s inventory.Site) bool {
	return s.Mesh == inventory.MeshOpenVPN && s.Via != "" && inv.Cluster.CNI.Mode == inventory.CNIRoutes &&
		slices.ContainsFunc(inv.Nodes(), func(h *inventory.Host) bool { return h.Site == s.Name })
}

// openVPNSite collects the state of one site.
type openVPNSite struct {
	inv     *inventory.Inventory
	network podnet.Network
	site    inventory.Site
	block   netip.Prefix
	hosts   map[string]host.Host
	at      podnet.OpenVPN
	missing []string
}

func (l *openVPNSite) miss(format string, args ...any) {
	l.missing = append(l.missing, fmt.Sprintf(format, args...))
}

// gateway asks the meshd at the other end of the tunnel, if that is a host.
func (l *openVPNSite) gateway(ctx context.Context) {
	h := l.hosts[l.site.Via]
	if h == nil {
		return
	}
	s, err := readStatus(ctx, h)
	if err != nil {
		l.miss("%v", err)
		return
	}
	if isName(s.Self.Gateway) {
		l.at.Gateway = s.Self.Gateway
	}
	if l.at.Granted = covers(s.Self.Granted, l.block); !l.at.Granted {
		l.miss("%s may not announce %s", l.at.Host, l.block)
	}
	i := slices.IndexFunc(s.Attachments, func(a meshstatus.Attachment) bool {
		return slices.ContainsFunc(l.site.Prefixes, func(p netip.Prefix) bool { return covers(a.Prefixes, p) })
	})
	if i < 0 {
		l.miss("no attachment of %s has %s", l.at.Host, l.site.Prefixes[0])
		return
	}
	a := s.Attachments[i]
	if isName(a.Name) {
		l.at.Attachment, l.at.Prefixes = a.Name, a.Prefixes
	}
	if l.at.Attached = covers(a.Prefixes, l.block); !l.at.Attached {
		l.miss("the attachment %s of %s does not have %s", l.at.Attachment, l.at.Host, l.block)
	}
}

// nameForm restricts names that appear in commands for the operator, so that a host cannot
// inject commands.
var nameForm = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$`)

func isName(s string) bool { return nameForm.MatchString(s) }

// covers reports whether one of the prefixes holds p.
func covers(prefixes []netip.Prefix, p netip.Prefix) bool {
	return slices.ContainsFunc(prefixes, func(q netip.Prefix) bool { return q.Bits() <= p.Bits() && q.Contains(p.Addr()) })
}

// router checks that the router forwards between each node's pods and other sites. Nodes
// without a pod network cannot be checked.
func (l *openVPNSite) router(ctx context.Context) {
	if len(l.missing) > 0 { // nothing passes, whatever the router does
		return
	}
	var nodes []podnet.Node
	for _, n := range l.network.Nodes {
		if n.Site == l.site.Name && l.inv.Host(n.Name) != nil {
			nodes = append(nodes, n)
		}
	}
	from, source := l.pingSource(ctx)
	if from == nil {
		return
	}
	reached, known := make([]bool, len(nodes)), make([]bool, len(nodes))
	var wg sync.WaitGroup
	for i, n := range nodes {
		wg.Go(func() {
			if known[i] = hasPodNetwork(ctx, l.hosts[n.Name]); known[i] {
				reached[i] = podsReachable(ctx, from, source, n)
			}
		})
	}
	wg.Wait()
	for i, n := range nodes {
		if known[i] && !reached[i] {
			l.miss("no reply from the pods of %s (%s) to %s: check the router's routes", n.Name, n.Range, from.Name())
		}
	}
	if !slices.Contains(known, false) && !slices.Contains(reached, false) { // then the whole path is configured
		l.at.Granted, l.at.Attached, l.at.Routed = true, true, true
	}
}

// pingSource picks a node of another site, preferably one with pods. In that case source is
// its bridge address, which also tests the return path to pods.
func (l *openVPNSite) pingSource(ctx context.Context) (from host.Host, source netip.Addr) {
	for _, n := range l.network.Nodes {
		h := l.hosts[n.Name]
		if n.Site == l.site.Name || !hasPodNetwork(ctx, h) {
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

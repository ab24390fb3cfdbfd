package steps

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/mesh"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/podnet"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// podNetwork adds the steps that set up the pod network. With inventory.CNIRoutes, that is kubeinit's own network, which
// routes between the pod ranges without encapsulation: the steps configure the nodes, and the routes to the pods on the
// gateways. Any other mode is left to otherNetwork.
func (b *Builder) podNetwork() {
	if b.in.Inventory.Cluster.CNI.Mode != inventory.CNIRoutes {
		b.otherNetwork()
		return
	}
	routes, err := mesh.PodRoutes(b.in.Inventory, b.in.Hosts, b.in.Decisions, b.network, b.second...)
	b.fail(err)
	b.steps = append(b.steps, routes...)
	for _, h := range b.in.Inventory.Nodes() {
		b.nodeNetwork(h)
	}
}

// otherNetwork adds the steps for a cluster with another CNI. They apply the CNI's manifest, if the inventory names one.
//
// Each node also gets a timer that detects a flushed nftables ruleset, and, if it needs one, the filter that closes its
// ports to clients outside the mesh. Two kinds of nodes get neither: a node without nft, and a node that still has
// kubeinit's own pod network. If such a node needs the filter, that is an error in the first case and a warning in the second.
func (b *Builder) otherNetwork() {
	cluster := &b.in.Inventory.Cluster
	if c := cluster.CNI; c.Mode == inventory.CNIManifest {
		first := b.controlPlanes()[0]
		b.steps.Add(phase.PodNet, first.Name, "manifest", &objects{api: b.api, name: "manifest " + c.Manifest, text: b.in.Manifest}, b.joined(first))
	}
	for _, h := range b.in.Inventory.Nodes() {
		filter := b.filterOf(h)
		hasNFT := !b.in.NoNFT[h.Name] || cluster.Source.Packaged() // With packages, this run installs a missing nft.
		switch {
		case hasNFT && !b.in.FormerPodNetwork[h.Name]:
			b.networkFiles(h, podnet.FilesForOtherCNI(h.Name, b.in.Program(h.Name).Path(), filter))
		case filter.IsZero(): // The node needs no packet filter, so nothing is missing.
		case !hasNFT:
			b.fail(cli.Hint(fmt.Errorf("%s has no nft, which closes its ports outside the mesh", h.Name), "install nftables on "+h.Name))
		case b.in.Warn != nil: // The node has the former pod network, whose files must stay as they are.
			b.in.Warn(h.Name + " keeps the rules of kubeinit's former pod network, whatever cluster.expose says; reset the host, and apply")
		}
	}
}

// filterOf returns the filter that closes a node's ports outside the mesh.
func (b *Builder) filterOf(h *inventory.Host) podnet.Filter {
	filter := podnet.FilterOf(b.in.Inventory, b.in.Decisions, h)
	filter.Interface = b.in.MeshInterface[h.Name]
	return filter
}

// filter adds the steps that load a node's filter while the host is prepared, and so before kubeadm starts a listener.
func (b *Builder) filter(h *inventory.Host) {
	files := podnet.FilterFiles(b.filterOf(h), b.in.Inventory.Cluster.CNI.Mode == inventory.CNIRoutes)
	if len(files) == 0 || b.in.FormerPodNetwork[h.Name] { // otherNetwork warns of the second case
		return
	}
	b.ownedTable(phase.Prepare, h, podnet.FilterService, files)
}

// ownedTable adds the steps that install and start a unit which holds an nftables table. It returns the last step's ID.
func (b *Builder) ownedTable(p phase.Name, h *inventory.Host, service string, files []podnet.File, needs ...string) string {
	unit := action.Unit{Name: service, Enabled: action.Yes, Active: action.Yes}
	for _, f := range files {
		file := action.File{Path: f.Path, Content: f.Data, Mode: f.Mode, Unit: service}
		unit.Files = append(unit.Files, file)
		b.steps.Add(p, h.Name, path.Base(f.Path), file, needs...)
	}
	return b.steps.Add(p, h.Name, unitStep(service), unit, needs...)
}

// unitStep returns the name of the step that starts or stops a unit: filter-service for kubeinit-filter.service.
func unitStep(service string) string {
	return strings.ReplaceAll(strings.TrimPrefix(service, "kubeinit-"), ".", "-")
}

// FindFormerPodNetwork returns the nodes that have kubeinit's pod network although the inventory names another CNI. That
// network stays as it is, because pods may still use its routes.
func FindFormerPodNetwork(ctx context.Context, inv *inventory.Inventory, hosts map[string]host.Host) (map[string]bool, error) {
	former := map[string]bool{}
	for _, h := range inv.Nodes() {
		if inv.Cluster.CNI.Mode == inventory.CNIRoutes || hosts[h.Name] == nil {
			continue
		}
		table, err := hosts[h.Name].ReadFile(ctx, podnet.TableFile)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
		former[h.Name] = podnet.HasRules(table)
	}
	return former, nil
}

// nodeNetwork gives a node kubeinit's pod network.
func (b *Builder) nodeNetwork(h *inventory.Host) {
	network := b.network
	network.Program = b.in.Program(h.Name).Path()
	network.Filter = b.filterOf(h)
	files, err := podnet.Files(network, h.Name, b.second...)
	b.fail(err)
	b.networkFiles(h, files)
}

// networkFiles adds the steps that install the files and units of a node's pod network. A node runs most of these steps
// while it waits for its turn to join. The first control plane runs them after kubeadm init, because all other nodes wait for init.
func (b *Builder) networkFiles(h *inventory.Host, files []podnet.File) {
	needs := hostPrepared(h.Name)
	joined := b.joined(h)
	if h.Name == b.controlPlanes()[0].Name {
		needs = []string{joined}
	}
	add := func(name string, a phase.Action) { b.steps.Add(phase.PodNet, h.Name, name, a, needs...) }
	var others []action.File // all files except the CNI configuration
	var conflist action.File // the CNI configuration, which is written later
	for _, f := range files {
		file := action.File{Path: f.Path, Content: f.Data, Mode: f.Mode}
		if f.Path == podnet.ConflistFile {
			conflist = file
			continue
		}
		file.Unit = podnet.Timer
		others = append(others, file)
		add(path.Base(f.Path), file)
	}
	add("up", &networkUp{files: others, Command: action.Command{
		Name:     "pod network",
		Unless:   []string{podnet.ScriptFile, "check"},
		Do:       [][]string{{podnet.ScriptFile, "up"}},
		Rollback: [][]string{{podnet.ScriptFile, "down"}},
	}})
	add("service", action.Unit{Name: podnet.Service, Enabled: action.Yes})
	timer := action.Unit{Name: podnet.Timer, Files: others, Enabled: action.Yes, Active: action.Yes}
	if conflist.Path == "" { // Another CNI provides the configuration.
		b.steps.Add(phase.PodNet, h.Name, "timer", timer, joined)
		return
	}
	// The CNI configuration comes after the network is up, because it makes the node Ready.
	up := fmt.Sprintf("%s/%s/up", phase.PodNet, h.Name)
	conflistNeeds := append([]string{joined, up}, b.tenantPlugin(h, needs)...)
	configured := b.steps.Add(phase.PodNet, h.Name, path.Base(conflist.Path), conflist, conflistNeeds...)
	// The timer only repairs the network. It waits for the join, because it starts network-online.target, and the rollback
	// of kubeadm must have recorded the previous state of that target by then.
	b.steps.Add(phase.PodNet, h.Name, "timer", timer, joined)
	b.tenantUnits(h, configured)
}

// networkUp is the action that runs the pod network's script, which installs the routes and the SNAT rules of a node.
type networkUp struct {
	action.Command
	files []action.File // the files that the script reads
}

// Observe checks the files first: if they change, the script must run.
func (n *networkUp) Observe(ctx context.Context, h host.Host) ([]phase.Change, error) {
	for _, f := range n.files {
		if changes, err := f.Observe(ctx, h); err != nil || len(changes) > 0 {
			return []phase.Change{{What: n.String()}}, err
		}
	}
	return n.Command.Observe(ctx, h)
}

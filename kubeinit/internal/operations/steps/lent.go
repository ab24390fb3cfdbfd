package steps

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/lent"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/mesh"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/kubeadm"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/podnet"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/plan"
)

// The installation of a lent node is split in two. The cluster's operator reserves a pod range and sets the routes to it
// (Reservation), and gives the owner an invitation. The owner then installs the server (LentNode), which redeems the
// invitation for the node's certificates. Later runs of the operator update the node's record, a ConfigMap with the
// node's configuration (WithLentNodes).

// Owner has the inputs for an installation on a lent server: a worker that its owner installs, without giving SSH access
// to the cluster's operator. That server is the only host of Input.Hosts, and its lent.Config supplies the inventory and
// the decisions of the Input.
type Owner struct {
	Settings *lent.Settings
	Capacity lent.Resources
	// Invitation is nil once the server has joined.
	Invitation *lent.Invitation
	// Meshd is the meshd binary, for a node that is a member of the mesh itself.
	Meshd action.Content
}

// LentNode returns the steps with which an owner installs a server. They are idempotent.
func LentNode(in Input) ([]phase.Step, error) {
	b, err := NewBuilder(in)
	if err != nil {
		return nil, err
	}
	o := in.Owner
	config := &o.Settings.Config
	h := in.Inventory.Host(config.Name)
	// In a site without a gateway, the server joins the mesh itself, with the enrolment ticket of its invitation.
	if config.Node().InMesh() {
		ticket := ""
		if o.Invitation != nil {
			ticket = o.Invitation.Ticket
		}
		b.steps = mesh.JoinWithTicket(in.Inventory, h, o.Meshd, ticket)
	}
	if o.Invitation != nil { // The invitation is redeemed early, so that a refusal leaves little to roll back.
		b.steps.Add(phase.Mesh, h.Name, "invitation", lent.Redemption{Redeemer: lent.NewRedeemer(o.Invitation, config.Servers())})
	}
	b.prepare(h)
	b.proxy(h)
	node := b.node(h)
	node.ConfigDir = lent.KubeletConfigDir
	node.ResolvConf = in.ResolvConf[h.Name]
	node.InPodRange = config.Node().InMesh()
	// The server joins with the client certificate that it got for the invitation, and needs no bootstrap token.
	c := &credentials{cluster: b.cluster, invited: func(ctx context.Context) (kubeadm.Discovery, error) {
		pairs, err := lent.ReadCredentials(ctx, in.Hosts[h.Name])
		return kubeadm.Discovery{CA: o.Settings.CA, File: kube.ConfigFile("discovery"), Client: pairs.Client}, err
	}}
	joined := b.addKubeadm(phase.Join, &member{api: b.api, credentials: c, cluster: b.cluster.Name, node: node})
	b.steps.Add(phase.Join, h.Name, "kubelet-certificate", servingPair{}, joined)
	limits, err := lent.LimitSteps(h.Name, o.Settings.Limits, o.Capacity, joined)
	b.fail(err)
	b.steps = append(b.steps, limits...) // The limits come first, because the node gets pods once it has a pod network.
	b.nodeNetwork(h)
	b.steps.Add(phase.Policy, h.Name, "node", b.nodeObject(h), joined)
	b.timers(h)
	return b.steps, b.Err()
}

// servingPair gives the kubelet of a lent node the serving certificate of its invitation.
type servingPair struct{}

// String is the title of the step.
func (servingPair) String() string { return "serving certificate of the kubelet" }

// Observe reports a change until the invitation is redeemed and Apply has deleted its credentials from the host.
func (s servingPair) Observe(ctx context.Context, h host.Host) ([]phase.Change, error) {
	redeemed, err := lent.Redeemed(ctx, h)
	if err != nil {
		return nil, err
	}
	if _, err := lent.ReadCredentials(ctx, h); redeemed && errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return []phase.Change{{What: s.String(), To: "signed by the cluster's CA"}}, nil
}

// Apply writes the files, which the kubelet reloads.
func (servingPair) Apply(ctx context.Context, h host.Host, _ func(string)) error {
	c, err := lent.ReadCredentials(ctx, h)
	if err != nil {
		return err
	}
	const pair = "/var/lib/kubelet/pki/kubelet"
	if err := errors.Join(h.WriteFile(ctx, pair+".key", c.Serving.Key, 0o600), h.WriteFile(ctx, pair+".crt", c.Serving.Certificate, 0o644)); err != nil {
		return err
	}
	return lent.ForgetCredentials(ctx, h)
}

// Verify observes again.
func (s servingPair) Verify(ctx context.Context, h host.Host) error { return action.Verify(ctx, h, s) }

// Undo does nothing: the files are removed with the node.
func (servingPair) Undo(context.Context, host.Host) error { return nil }

// Reservation returns the steps that the operator runs after adding or removing a lent node of a site in d.Lent. The steps
// store the decisions, and set the routes to the pods on the reachable gateways of that site.
func Reservation(inv *inventory.Inventory, hosts map[string]host.Host, d plan.Decisions, site string) ([]phase.Step, error) {
	b := &Builder{in: Input{Inventory: inv, Decisions: d, Hosts: hosts}, api: kube.NewClient(inv, hosts, d.First)}
	text := b.Decisions()
	for _, h := range b.api.Hosts() {
		b.steps.Add(phase.Decide, h.Name(), "decisions.json", action.File{Path: kube.DecisionsFile, Content: text})
	}
	b.steps.Add(phase.Policy, b.apiPlane(), "configmap", b.DecisionsMap(text))
	if s := inv.Site(site); s != nil && s.Mesh == inventory.MeshMeshd {
		routes, err := mesh.PodRoutes(inv, hosts, d, podnet.NetworkOf(inv, d))
		b.fail(err)
		b.steps = append(b.steps, routes.Without(func(step phase.Step) bool {
			onReachableGateway := slices.Contains(s.Gateways, step.Host) && hosts[step.Host] != nil
			return !onReachableGateway
		})...)
	}
	return b.steps, b.Err()
}

// WithLentNodes returns list followed by the steps that update the records and the labels of lent nodes. These steps use
// only the API. They run last, because a record publishes the Kubernetes version, and no kubelet may be newer than an API server.
func (b *Builder) WithLentNodes(list phase.List) phase.List {
	for _, r := range b.in.Lent {
		name := r.Config.Name
		if _, reserved := b.in.Decisions.Lent[name]; !reserved {
			continue
		}
		r.Config = lent.NewConfig(b.in.Inventory, b.in.Decisions, name)
		record := &objects{api: b.api, name: fmt.Sprintf("configuration of the lent node %s", name), text: r.ConfigMap()}
		list.Add(phase.Policy, b.apiPlane(), "lent-"+name, record, allStepsOf(phase.Verify))
		if r.State == lent.Joined {
			labels := &nodeObject{api: b.api, name: name, labels: r.Config.Decisions.Labels[name]}
			list.Add(phase.Policy, b.apiPlane(), "labels-"+name, labels, allStepsOf(phase.Verify))
		}
	}
	return list
}

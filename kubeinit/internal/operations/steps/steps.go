// Package steps turns an inventory and its decisions into the steps that install a cluster:
// what must be on each host, and in which order. All is the entry point. Packages mesh, etcd,
// certs, encryption and verify contribute their own steps and actions.
//
// A step has an ID of the form phase/host/name, and lists the IDs of the steps that it waits for (phase.Step.Needs).
// Most methods of Builder only add steps, whose actions the executor calls later. Steps that only use the API are usually
// assigned to the first control plane.
package steps

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync/atomic"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/backup"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/lent"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/mesh"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/bundle"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/kubeadm"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/podnet"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/plan"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/semver"
)

// Input has everything from which the steps are built. The same Input gives the same steps. Maps with string keys are
// indexed by host name.
type Input struct {
	Inventory *inventory.Inventory
	Decisions plan.Decisions
	// Containerd is the version on each node.
	Containerd map[string]semver.Version
	// ContainerdFiles has config.toml of the nodes that have the file.
	ContainerdFiles map[string]ContainerdFile
	// NoContainerd are the nodes that do not have containerd yet. For them, Containerd is the version that will be installed.
	NoContainerd map[string]bool
	// RPM are the nodes with dnf, and NoNFT those without the program nft.
	RPM, NoNFT map[string]bool
	// NoPlugins are the nodes that lack CNI plug-ins of the pod network.
	NoPlugins map[string]bool
	// RepositoryKeys are the signing keys of Cluster.PackageRepository: true selects the key for RPM, and false the key for
	// apt. Without a key, the nodes keep the key that they have.
	RepositoryKeys map[bool][]byte
	// ResolvConf is the resolver file for the pods of each node.
	ResolvConf map[string]string
	// MeshInterface is the name of meshd's interface on the nodes on which meshd runs.
	MeshInterface map[string]string
	// AcceptRA are the kernel parameters with which each node keeps its routes from IPv6 router advertisements.
	AcceptRA map[string]map[string]string
	// Bundle provides the programs and the images if the inventory's source is inventory.SourceBundle.
	Bundle *bundle.Bundle
	// BundleMissing says that Bundle is nil, and that the nodes keep their programs and images.
	BundleMissing bool
	// Program returns kubeinit for a host's CPU architecture.
	Program func(host string) Program
	// Agent is the image of planet-agent for each node of a test bed.
	Agent map[string]action.Images
	// Mesh configures the hosts that are members of the mesh themselves; nil if there are none.
	Mesh *mesh.Config
	// MeshSecrets are the encrypted secrets of the mesh, which the scheduled backups include.
	MeshSecrets []backup.EncryptedSecret
	// EncryptSecrets encrypts the Secrets even if the inventory does not ask for that; see EncryptsByDefault.
	EncryptSecrets bool
	// FormerPodNetwork are the nodes that still have kubeinit's pod network, although the inventory names another CNI.
	// See FindFormerPodNetwork.
	FormerPodNetwork map[string]bool
	// NotJoined are the nodes that have not joined the cluster yet.
	NotJoined map[string]bool
	// QueuesConnections are the nodes that have podnet.PolicyService; see FindPolicyServices.
	QueuesConnections map[string]bool
	// Manifest is the content of the file of Cluster.CNI.
	Manifest []byte
	// Hosts are the connections to the hosts. A step uses them if it must query another host than its own.
	Hosts map[string]host.Host
	// Skipped are the hosts that this run does not change. Hosts may lack them.
	Skipped map[string]bool
	// Lent are the records of the cluster's lent nodes.
	Lent []lent.Record
	// Owner is nil except on a lent server.
	Owner *Owner
	// Random is where secrets come from: crypto/rand.Reader.
	Random io.Reader
	// Warn receives warnings, from any goroutine. It may be nil.
	Warn func(string)
}

// Program is the kubeinit binary that is uploaded to hosts.
type Program action.Content

// Path is the binary's path on a host.
func (p Program) Path() string {
	return fmt.Sprintf("%s/kubeinit-%.16s", ProgramDir, p.SHA256)
}

// ProgramDir is where kubeinit keeps its binary on a host.
const ProgramDir = journal.Dir + "/bin"

// Builder makes the steps of an Input. Its methods append to a list of steps, and record errors instead of returning them,
// so the caller must check Err at the end.
type Builder struct {
	in      Input
	cluster kubeadm.Cluster
	network podnet.Network
	second  []podnet.Network // the other address family, with dual-stack
	api     *kube.Client
	backup  *backup.Backup // nil unless the cluster is restored
	steps   phase.List     // the steps so far
	errs    []error        // the errors so far, which Err returns
	// reconfigured is the ID of the last step that restarts a control-plane component.
	reconfigured string

	dnsReplaced atomic.Bool // this run replaces the CoreDNS replicas; whenZonesReady sets the flag, and dnsSpread reads it
}

// All returns the steps that install the cluster. They are idempotent.
//
// The steps set up the mesh, prepare each host, and start the API proxies. They then store the decisions, run kubeadm init
// and kubeadm join, and set up the pod network. Finally they configure the running cluster (phase.Policy), and verify it.
func All(in Input) ([]phase.Step, error) {
	b, err := NewBuilder(in)
	if err != nil {
		return nil, err
	}
	b.steps = mesh.Steps(in.Inventory, in.Hosts, in.Mesh)
	for _, h := range in.Inventory.Hosts {
		if !in.Skipped[h.Name] {
			b.prepare(&h)
			b.proxy(&h)
		}
	}
	b.decide()
	secrets := b.initialise()
	b.join(secrets)
	b.podNetwork()
	b.policy(secrets)
	b.steps = b.withoutSkipped(b.steps)
	b.steps = b.WithVerification(b.steps)
	b.steps = b.WithLentNodes(b.steps)
	if err := b.Err(); err != nil {
		return nil, err
	}
	return b.steps, nil
}

// NewBuilder validates in and returns a builder without steps.
func NewBuilder(in Input) (*Builder, error) {
	if in.Inventory.Cluster.Source == inventory.SourceBundle && in.Bundle == nil && !in.BundleMissing {
		return nil, errors.New("source is bundle, but no bundle was given")
	}
	c, err := kubeadm.ClusterOf(in.Inventory, in.Decisions)
	if err != nil {
		return nil, err
	}
	b := &Builder{in: in, cluster: c, network: podnet.NetworkOf(in.Inventory, in.Decisions)}
	if other := in.Inventory.Second(); other != nil && in.Decisions.Second != nil {
		b.second = []podnet.Network{podnet.NetworkOf(other, in.Decisions.InSecond())}
		if err := b.second[0].Check(); err != nil {
			return nil, err
		}
	}
	b.api = kube.NewClient(in.Inventory, in.Hosts, in.Decisions.First)
	if in.Owner != nil { // A lent server has no access to a control plane, and uses the API with its kubelet's credentials.
		b.api = kube.NodeClient(in.Hosts[in.Owner.Settings.Config.Name])
	}
	return b, b.network.Check()
}

// fail records an error that Err returns.
func (b *Builder) fail(err error) {
	if err != nil {
		b.errs = append(b.errs, err)
	}
}

// node returns the description of a host for kubeadm's configuration.
func (b *Builder) node(h *inventory.Host) kubeadm.Node {
	// A kubelet may set only some labels on its own Node. The action nodeObject sets the others.
	labels, _ := kubeadm.KubeletLabels(b.in.Decisions.Labels[h.Name])
	return kubeadm.Node{
		Name: h.Name, Address: h.NodeIP, Second: h.SecondIP, Labels: labels, Taints: h.Taints,
		ControlPlane: h.Is(inventory.ControlPlane), Worker: h.Is(inventory.Worker),
		ResolvConf: b.resolvConf(h.Name),
	}
}

// resolvConf returns the path of a node's resolver file, or "" if all nodes have the same path. kubeadm checks only
// on the first control plane whether systemd-resolved runs, and writes the resulting path into the configuration of all
// kubelets (componentconfigs/kubelet.go, Default). If the nodes differ, each node therefore needs its own setting.
func (b *Builder) resolvConf(name string) string {
	for _, other := range b.in.ResolvConf {
		if other != b.in.ResolvConf[name] {
			return b.in.ResolvConf[name]
		}
	}
	return ""
}

// controlPlanes are the control planes, beginning with the one that runs kubeadm init.
func (b *Builder) controlPlanes() []*inventory.Host {
	return kube.ControlPlanes(b.in.Inventory, b.in.Decisions.First)
}

// allStepsOf returns the entry of phase.Step.Needs that makes a step wait for a whole phase.
func allStepsOf(p phase.Name) string { return string(p) + "/" }

// hostStepsOf returns the entry of phase.Step.Needs that makes a step wait for the steps of one host in a phase.
func hostStepsOf(p phase.Name, host string) string { return allStepsOf(p) + host + "/" }

// hostPrepared returns the entries of phase.Step.Needs that make a step wait until a host is prepared and has its API proxy.
func hostPrepared(host string) []string {
	return []string{hostStepsOf(phase.Prepare, host), hostStepsOf(phase.Proxy, host)}
}

// stepName returns the last part of a step's ID.
func stepName(s phase.Step) string { return s.ID[strings.LastIndexByte(s.ID, '/')+1:] }

// requireJournal fails unless the executor has begun a journal transaction for the step. An action calls it before its
// first change, even if the action saves nothing for a rollback: the transaction shows a later run that the step was interrupted.
func requireJournal(ctx context.Context) error {
	_, err := journal.From(ctx)
	return err
}

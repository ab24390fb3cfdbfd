package steps

import (
	"errors"
	"slices"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/kubeadm"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/verify"
)

// An upgrade repeats parts of an installation, such as the steps for the bundle and for containerd. The exported methods
// below give package upgrade those parts, so that it can put them in its own order.

// API returns the client that the builder's actions share.
func (b *Builder) API() *kube.Client { return b.api }

// Cluster returns the cluster as kubeadm is configured for it.
func (b *Builder) Cluster() kubeadm.Cluster { return b.cluster }

// Err returns the errors that occurred while steps and actions were built.
func (b *Builder) Err() error { return errors.Join(b.errs...) }

// BundleSteps install the files of the bundle on a node, except the images. There are none
// for other sources.
func (b *Builder) BundleSteps(h *inventory.Host) []phase.Step {
	if b.in.Inventory.Cluster.Source != inventory.SourceBundle {
		return nil
	}
	return b.collect(b.fromBundle, h)
}

// RepositorySteps set up the package repository on a node, if the inventory asks for it.
func (b *Builder) RepositorySteps(h *inventory.Host) []phase.Step { return b.collect(b.repository, h) }

// ImageSteps import the images of the bundle on a node.
func (b *Builder) ImageSteps(h *inventory.Host) []phase.Step { return b.collect(b.images, h) }

// ContainerdSteps configure and start containerd on a node.
func (b *Builder) ContainerdSteps(h *inventory.Host) []phase.Step {
	return b.collect(b.containerd, h)
}

// collect calls add, a Builder method that appends the steps of a host, and returns those steps instead of keeping them.
func (b *Builder) collect(add func(*inventory.Host), h *inventory.Host) []phase.Step {
	n := len(b.steps)
	add(h)
	added := slices.Clone(b.steps[n:])
	b.steps = b.steps[:n]
	return added
}

// WithVerification returns list followed by the steps that verify the cluster. The replicas of CoreDNS are spread
// last, because a node that has just joined is known to be Ready only after the verification.
func (b *Builder) WithVerification(list phase.List) phase.List {
	list = verify.Append(list, verify.Config{
		Inventory: b.inventoryToVerify(), Decisions: b.in.Decisions, Hosts: b.in.Hosts, API: b.api, Warn: b.in.Warn,
		Skipped:    b.in.Skipped,
		Program:    func(host string) string { return b.in.Program(host).Path() },
		PauseImage: kubeadm.PauseImage(b.cluster.Version, b.cluster.ImageRepository),
	})
	first := b.controlPlanes()[0].Name
	if b.in.Skipped[first] {
		return list
	}
	spread := &dnsSpread{api: b.api, warn: b.in.Warn, replaced: &b.dnsReplaced}
	list.Add(phase.Verify, first, "coredns-spread", spread, allStepsOf(phase.Verify))
	return list
}

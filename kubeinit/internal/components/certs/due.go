package certs

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// renewBefore is how long before their expiry certificates are renewed.
const renewBefore = 60 * 24 * time.Hour

// urgentBefore is how long before their expiry certificates are renewed even if etcd is not healthy. The restart may then cost
// the quorum for a moment, but the expiry would end it for good.
const urgentBefore = 14 * 24 * time.Hour

// Due lists the hosts whose certificates have to be renewed now.
type Due struct {
	ControlPlanes []string // control planes
	Kubelets      []string // nodes whose kubelet has failed to rotate its client certificate
	Reasons       []string // a sentence for each entry of ControlPlanes and Kubelets
	// Broken says that a control plane has an expired certificate or an unfinished renewal. Either may be the reason why
	// its API server does not answer.
	Broken bool
}

// FindDue reads the certificates of the nodes that are in hosts. The result is valid also with an error, which names
// the hosts that could not be read.
func FindDue(ctx context.Context, inv *inventory.Inventory, hosts map[string]host.Host) (due Due, err error) {
	nodes := inv.Nodes()
	expiries, errs := make([]Expiries, len(nodes)), make([]error, len(nodes))
	var wg sync.WaitGroup
	for i, n := range nodes {
		if h := hosts[n.Name]; h != nil {
			wg.Go(func() { expiries[i], errs[i] = ReadExpiries(ctx, h) })
		}
	}
	wg.Wait()
	for i, e := range expiries {
		name := nodes[i].Name
		if e.EndsWithin(KubeletClient, renewBefore) {
			due.Kubelets = append(due.Kubelets, name)
			due.Reasons = append(due.Reasons, fmt.Sprintf("%s: %s", name, e.First[KubeletClient]))
		}
		switch {
		case !nodes[i].Is(inventory.ControlPlane): // a worker has no control-plane certificates
		case e.EndsWithin(ControlPlane, renewBefore):
			due.ControlPlanes = append(due.ControlPlanes, name)
			due.Reasons = append(due.Reasons, fmt.Sprintf("%s: %s", name, e.First[ControlPlane]))
		case e.Interrupted:
			due.ControlPlanes = append(due.ControlPlanes, name)
			due.Reasons = append(due.Reasons, name+": a renewal of certificates is unfinished")
		}
		expired := e.EndsWithin(ControlPlane, 0)
		due.Broken = due.Broken || e.Interrupted || expired
	}
	return due, errors.Join(errs...)
}

// Renew renews what is due. Kubelets come first, because a control plane needs its kubelet to restart components.
func (d Due) Renew(ctx context.Context, inv *inventory.Inventory, hosts map[string]host.Host, log func(line string)) error {
	var errs []error
	for _, name := range d.Kubelets {
		if err := renewKubeletClient(ctx, kube.NewClient(inv, hosts, "").Hosts(), hosts[name]); err != nil {
			errs = append(errs, fmt.Errorf("renew the client certificate of the kubelet on %s: %w", name, err))
		} else {
			log(name + ": renewed the client certificate of the kubelet")
		}
	}
	if len(d.ControlPlanes) > 0 {
		errs = append(errs, Renew(ctx, inv, hosts, d.ControlPlanes, log))
	}
	return errors.Join(errs...)
}

package upgrade

import (
	"context"
	"errors"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/lent"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/steps"
)

// LentNode returns the steps that upgrade the kubelet of a lent server. in.Owner, which describes that server, must be set.
//
// A lent server is a worker that its owner installs and upgrades, without giving SSH access to the cluster's operator
// (package lent). The steps run on that server, and have only the kubelet's credentials for the API. They are the steps
// of an ordinary worker, with two differences: ownDrain replaces the drain, and the step for the kubelet's serving
// certificate is left out.
func LentNode(in steps.Input, o Options) ([]phase.Step, error) {
	b, err := steps.NewBuilder(in)
	if err != nil {
		return nil, err
	}
	u := &builder{install: b, in: in, api: b.API(), cluster: b.Cluster(), options: o, firstStep: map[string]string{}}
	name := in.Owner.Settings.Config.Name
	u.prepare()
	u.upgradeNode(in.Inventory.Host(name))
	for i, s := range u.steps {
		if d, ok := s.Action.(*drainNode); ok {
			u.steps[i].Action = ownDrain{d}
		}
	}
	own := u.steps.Without(func(s phase.Step) bool {
		return s.Host != name || stepName(s) == "kubelet-certificate"
	})
	return own, errors.Join(append(u.errs, b.Err())...)
}

// ownDrain is the drain of a lent server by the server itself. A kubelet lacks the rights for kubectl drain, so ownDrain
// deletes the pods, and does not consult PodDisruptionBudgets.
type ownDrain struct{ *drainNode }

// Observe checks whether the kubelet is yet to be replaced.
func (d ownDrain) Observe(ctx context.Context, _ host.Host) ([]phase.Change, error) {
	return d.ifKubeletIsOld(ctx, phase.Change{What: d.String(), To: "its pods are deleted, with their emptyDir volumes"})
}

// Apply cordons the node and deletes its pods.
func (d ownDrain) Apply(ctx context.Context, _ host.Host, log func(string)) error {
	s, err := d.read(ctx)
	if err != nil {
		return err
	}
	if !s.Spec.Unschedulable { // A node that an administrator has cordoned gets no cordonAnnotation, and so stays cordoned.
		if err := d.setSchedulable(ctx, false); err != nil {
			return err
		}
	}
	return lent.Drain(ctx, d.api, d.name, log)
}

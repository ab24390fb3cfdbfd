package upgrade

import (
	"context"
	"errors"
	"strings"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/lent"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/steps"
)

// LentNode returns the steps with which the owner of a lent server upgrades its kubelet; in.Owner is set.
// They are those of a worker, as far as a kubelet's credentials allow them.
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
	own := u.steps.Without(func(s phase.Step) bool { return s.Host != name || strings.HasSuffix(s.ID, "/kubelet-certificate") })
	return own, errors.Join(append(u.errs, b.Err())...)
}

// ownDrain is a drain by the node itself.
type ownDrain struct{ *drainNode }

// Observe checks whether the kubelet is yet to be replaced.
func (d ownDrain) Observe(ctx context.Context, _ host.Host) ([]phase.Change, error) {
	return d.differs(ctx, phase.Change{What: d.String(), To: "its pods are deleted, with their emptyDir volumes"})
}

// Apply cordons the node and deletes its pods.
func (d ownDrain) Apply(ctx context.Context, _ host.Host, log func(string)) error {
	s, err := d.read(ctx)
	if err == nil && !s.Spec.Unschedulable {
		err = d.setSchedulable(ctx, false)
	}
	if err != nil {
		return err
	}
	return lent.Drain(ctx, d.api, d.name, log)
}

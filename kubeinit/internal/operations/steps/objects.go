package steps

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
)

// objects is the action that sets the fields in text on API objects, by server-side apply. It leaves other fields alone.
type objects struct {
	api  *kube.Client
	name string // the title of the step
	text []byte // the objects, as JSON or YAML
	// amends is set if text only adds fields to an existing object of kube-system, and names that object. If an administrator
	// has removed the object, the action does nothing.
	amends string
}

// String is the title of the step.
func (o *objects) String() string { return o.name }

// Observe asks the API what would change.
func (o *objects) Observe(ctx context.Context, h host.Host) ([]phase.Change, error) {
	// kubectl diff compares two API responses, so a status update between them shows as a
	// difference. Only a persistent difference counts.
	for try := range kube.Attempts(ctx, diffPause) {
		differs, writtenMeanwhile, err := o.differs(ctx)
		if errors.Is(err, kube.ErrNoCluster) {
			return []phase.Change{{What: o.name}}, nil
		}
		mayNeedChange := err != nil || differs
		if mayNeedChange && o.amends != "" && o.api.Removed(ctx, o.amends) {
			return nil, nil
		}
		if err != nil || !differs {
			return nil, err
		}
		if !writtenMeanwhile || try == diffTries {
			return []phase.Change{{What: o.name}}, nil
		}
	}
	return nil, ctx.Err()
}

// Attempts and interval for an object that is being updated concurrently.
const (
	diffTries = 4
	diffPause = 500 * time.Millisecond
)

// concurrentWriteLine appears in the output of kubectl diff if another client wrote the object between the two responses.
// The dry run itself does not change the resourceVersion (DryRunnableStorage in k8s.io/apiserver,
// pkg/registry/generic/registry/dryrun.go).
const concurrentWriteLine = "\n-  resourceVersion: "

// differs asks the API whether applying the objects would change something. writtenMeanwhile means that another client
// may have caused the difference.
func (o *objects) differs(ctx context.Context) (differs, writtenMeanwhile bool, _ error) {
	out, err := o.api.Run(ctx, func() host.Command {
		c := kube.Kubectl("diff", "--server-side", "--field-manager", "kubeinit", "--force-conflicts", "-f", "-")
		c.Env = []string{"KUBECTL_EXTERNAL_DIFF=diff -U0"}
		c.Stdin = strings.NewReader(string(o.text))
		return c
	})
	exit, ran := errors.AsType[*host.ExitError](err)
	// kubectl diff exits with 1 if there is a difference. ErrNotFound counts too, because a Node does not exist before its join.
	if ran && (exit.Code == 1 || errors.Is(err, kubeobj.ErrNotFound)) {
		return true, out.Truncated || strings.Contains(out.Stdout, concurrentWriteLine), nil
	}
	return false, false, err
}

// Apply sets what differs.
func (o *objects) Apply(ctx context.Context, _ host.Host, _ func(string)) error {
	if err := requireJournal(ctx); err != nil {
		return err
	}
	return o.api.Apply(ctx, o.text)
}

// Verify fails if the objects still differ.
func (o *objects) Verify(ctx context.Context, h host.Host) error {
	changes, err := o.Observe(ctx, h)
	if err == nil && len(changes) > 0 {
		err = fmt.Errorf("%s: the API objects still differ", o.name)
	}
	return err
}

// Undo does nothing: the objects are removed with the cluster.
func (o *objects) Undo(context.Context, host.Host) error { return nil }

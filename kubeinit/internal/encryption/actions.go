package encryption

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path"

	"github.com/planetmesh/planetmesh/kubeinit/internal/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/journal"
	"github.com/planetmesh/planetmesh/kubeinit/internal/phase"
)

// installRing is the ring of one control plane.
type installRing struct{ rings *Rings }

// String names it.
func (*installRing) String() string { return "file " + File }

// Observe looks whether it is there.
func (*installRing) Observe(ctx context.Context, h host.Host) ([]phase.Change, error) {
	info, err := h.Stat(ctx, File)
	if errors.Is(err, fs.ErrNotExist) || err == nil && info.Mode.Perm() != 0o600 {
		return []phase.Change{{What: "file " + File, To: phase.Secret}}, nil
	}
	return nil, err
}

// Apply writes it. What it takes the place of is not kept: no key is anywhere else.
func (o *installRing) Apply(ctx context.Context, h host.Host, _ func(string)) error {
	intent, err := journal.From(ctx)
	if err != nil {
		return err
	}
	made, err := journal.Missing(ctx, h, File)
	if err != nil {
		return err
	}
	if err := intent.Keep(ctx, journal.Before{Type: journal.TypeFile, Name: File, Absent: true, Made: made}); err != nil {
		return err
	}
	one, err := o.rings.forNew(ctx)
	if err != nil {
		return err
	}
	text, err := one.encode()
	if err != nil {
		return err
	}
	return h.WriteFile(ctx, File, text, 0o600)
}

// Verify looks again.
func (o *installRing) Verify(ctx context.Context, h host.Host) error {
	changes, err := o.Observe(ctx, h)
	if err == nil && len(changes) > 0 {
		err = fmt.Errorf("%s: no %s", h.Name(), path.Base(File))
	}
	return err
}

// Undo removes it.
func (*installRing) Undo(ctx context.Context, _ host.Host) error {
	intent, err := journal.From(ctx)
	if err != nil {
		return err
	}
	return intent.Restore(ctx)
}

// rewriteSecrets are all Secrets of a cluster that wrote them in plain.
type rewriteSecrets struct{ rings *Rings }

// String names them.
func (*rewriteSecrets) String() string { return "encrypted Secrets" }

// Observe looks how far the ring is. A cluster that this run makes begins with the last
// turn; one that has no ring yet will begin with the first.
func (e *rewriteSecrets) Observe(ctx context.Context, _ host.Host) ([]phase.Change, error) {
	one, err := e.rings.latest(ctx)
	if err != nil {
		return nil, err
	}
	runs := false
	if one == nil {
		if runs, err = e.rings.api.InitialisedElsewhere(ctx, ""); err != nil {
			return nil, err
		}
	}
	if runs || one != nil && one.next().stage() > one.stage() {
		return []phase.Change{{What: e.String(), To: "all, written anew"}}, nil
	}
	return nil, nil
}

// Apply takes the ring to its last turn.
func (e *rewriteSecrets) Apply(ctx context.Context, _ host.Host, log func(string)) error {
	if _, err := journal.From(ctx); err != nil {
		return err
	}
	one, err := e.rings.latest(ctx)
	if err != nil || one == nil {
		return errors.Join(err, errors.New("no control plane has "+File))
	}
	return e.rings.finish(ctx, *one, log)
}

// Verify looks again.
func (e *rewriteSecrets) Verify(ctx context.Context, h host.Host) error {
	changes, err := e.Observe(ctx, h)
	if err == nil && len(changes) > 0 {
		err = errors.New("some Secrets are not encrypted yet")
	}
	return err
}

// Undo has nothing to do: it goes with the cluster.
func (*rewriteSecrets) Undo(context.Context, host.Host) error { return nil }

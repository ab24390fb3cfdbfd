package encryption

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
)

// installRing is the action that writes the key ring to a control plane that lacks the ring. It does not compare the keys
// of an existing file, because Rings.distribute keeps those equal.
type installRing struct{ rings *Rings }

// String is the title of the step.
func (*installRing) String() string { return "file " + File }

// Observe checks that the file exists with mode 0600.
func (*installRing) Observe(ctx context.Context, h host.Host) ([]phase.Change, error) {
	info, err := h.Stat(ctx, File)
	wrongMode := err == nil && info.Mode.Perm() != 0o600
	if errors.Is(err, fs.ErrNotExist) || wrongMode {
		return []phase.Change{{What: "file " + File, To: phase.Secret}}, nil
	}
	return nil, err
}

// Apply writes the file. The journal records the file as absent instead of keeping its previous content, because the keys
// must be stored nowhere else.
func (o *installRing) Apply(ctx context.Context, h host.Host, _ func(string)) error {
	intent, err := journal.From(ctx)
	if err != nil {
		return err
	}
	missingDirs, err := journal.Missing(ctx, h, File)
	if err != nil {
		return err
	}
	if err := intent.Keep(ctx, journal.Before{Type: journal.TypeFile, Name: File, Absent: true, Made: missingDirs}); err != nil {
		return err
	}
	keys, err := o.rings.ringToInstall(ctx)
	if err != nil {
		return err
	}
	text, err := keys.encode()
	if err != nil {
		return err
	}
	return h.WriteFile(ctx, File, text, 0o600)
}

// Verify observes again.
func (o *installRing) Verify(ctx context.Context, h host.Host) error {
	changes, err := o.Observe(ctx, h)
	if err == nil && len(changes) > 0 {
		err = fmt.Errorf("%s: no %s", h.Name(), path.Base(File))
	}
	return err
}

// Undo removes the file.
func (*installRing) Undo(ctx context.Context, _ host.Host) error {
	intent, err := journal.From(ctx)
	if err != nil {
		return err
	}
	return intent.Restore(ctx)
}

// rewriteSecrets is the action that takes the ring through its remaining stages. It thereby encrypts the Secrets of a
// cluster that has stored them in plaintext.
type rewriteSecrets struct{ rings *Rings }

// String is the title of the step.
func (*rewriteSecrets) String() string { return "encrypted Secrets" }

// Observe reports a change unless the ring is at its last stage. Without a ring, only a running cluster needs the change:
// its ring will start at the first stage, whereas the ring of a new cluster starts at the last stage.
func (e *rewriteSecrets) Observe(ctx context.Context, _ host.Host) ([]phase.Change, error) {
	latest, err := e.rings.latest(ctx)
	if err != nil {
		return nil, err
	}
	var pending bool
	if latest != nil {
		pending = !latest.isFinal()
	} else if pending, err = e.rings.api.InitialisedElsewhere(ctx, ""); err != nil { // the empty name excludes no control plane
		return nil, err
	}
	if pending {
		return []phase.Change{{What: e.String(), To: "all, rewritten"}}, nil
	}
	return nil, nil
}

// Apply advances the ring to its last stage.
func (e *rewriteSecrets) Apply(ctx context.Context, _ host.Host, log func(string)) error {
	if _, err := journal.From(ctx); err != nil { // no action may change a host without a journal
		return err
	}
	latest, err := e.rings.latest(ctx)
	if err != nil || latest == nil {
		return errors.Join(err, errors.New("no control plane has "+File))
	}
	return e.rings.finish(ctx, *latest, log)
}

// Verify observes again.
func (e *rewriteSecrets) Verify(ctx context.Context, h host.Host) error {
	changes, err := e.Observe(ctx, h)
	if err == nil && len(changes) > 0 {
		err = errors.New("some Secrets are not encrypted yet")
	}
	return err
}

// Undo does nothing: the change is removed with the cluster.
func (*rewriteSecrets) Undo(context.Context, host.Host) error { return nil }

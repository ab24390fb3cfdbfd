package mesh

import (
	"context"
	"errors"
	"fmt"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
)

// compatibility names the defaults of this release's meshd (core.Compatibility).
const compatibility = "0.5"

// programUpload installs meshd on a member. Like meshd check, it refuses an upgrade that would change who reaches whom.
// It asks the running meshd before the upload, because any restart would start an uploaded program.
type programUpload struct{ action.Upload }

// Observe compares the program, and fails if the program must not replace the running meshd.
func (u programUpload) Observe(ctx context.Context, h host.Host) ([]phase.Change, error) {
	changes, err := u.Upload.Observe(ctx, h)
	replaces := len(changes) > 0 && changes[0].From != ""
	if err != nil || !replaces {
		return changes, err
	}
	s, err := readStatus(ctx, h)
	_, isStopped := errors.AsType[*host.ExitError](err)
	switch {
	case isStopped: // the new meshd logs what has changed
		return changes, nil
	case err != nil:
		return nil, err
	case s.Self.Compatibility == "":
		return nil, cli.Hint(fmt.Errorf("%s: the running meshd is older than 0.6.0, and this release upgrades only from 0.6.0", h.Name()),
			"first repeat this command with kubeinit and meshd of 0.6.0")
	case s.Self.Compatibility != compatibility:
		return nil, cli.Hint(
			fmt.Errorf(`%s: the running meshd has "compatibility: %.8s", and this release would open more`, h.Name(), s.Self.Compatibility),
			fmt.Sprintf(`review the changes in docs/upgrading.md; then on %s, set "compatibility: %s" in %s, and run: systemctl restart meshd`,
				h.Name(), compatibility, meshConfig))
	}
	return changes, nil
}

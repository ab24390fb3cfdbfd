package upgrade

import (
	"context"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
)

// requireJournal fails unless the executor has begun a journal transaction for the step. An action calls it before its
// first change, even if the action saves nothing for a rollback: the transaction shows a later run that the step was interrupted.
func requireJournal(ctx context.Context) error {
	_, err := journal.From(ctx)
	return err
}

// replacement wraps an action that overwrites installed files or packages, so that the journal does not keep a copy of
// every old program. Such copies are large, and a full rollback restores the state before the installation anyway.
type replacement struct {
	phase.Action
	replaced []string // the IDs of the steps that may have installed the files before
}

// Apply runs the action. If one of the replaced steps has saved the host's original state in the journal, the action
// saves no copies of the files that it overwrites.
func (r *replacement) Apply(ctx context.Context, h host.Host, log func(string)) error {
	intent, err := journal.From(ctx)
	if err != nil {
		return err
	}
	return r.Action.Apply(journal.With(ctx, intent.CoveredBy(r.replaced...)), h, log)
}

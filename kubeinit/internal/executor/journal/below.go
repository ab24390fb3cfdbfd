package journal

import "slices"

// CoveredBy returns the intent for an action that replaces files which one of the steps installed. If an older
// transaction of such a step has saved the original state, the returned intent saves nothing: a full rollback
// restores the original anyway, and copies of programs are large. Do not use CoveredBy for a step that is rolled back
// alone.
func (in *Intent) CoveredBy(steps ...string) *Intent {
	in.log.mu.Lock()
	defer in.log.mu.Unlock()
	covered := slices.ContainsFunc(in.log.transactions, func(tx Transaction) bool {
		return tx.Seq < in.seq && tx.State != Undone && len(tx.Before) > 0 && slices.Contains(steps, tx.Step)
	})
	return &Intent{log: in.log, seq: in.seq, covered: covered}
}

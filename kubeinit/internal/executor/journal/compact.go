package journal

import (
	"context"
)

// compact rewrites the file with only what a rollback of the whole host needs. Transactions that were rolled back are
// not needed. If a step has saved the same resource in several runs, only the oldest saved state is needed, because a
// rollback restores that state last.
//
// compact removes the unused copies of files last; after a crash, End removes them. The caller holds mu.
func (l *Log) compact(ctx context.Context) error {
	kept, dropped := squash(l.transactions)
	var entries []Entry
	for _, tx := range kept {
		entries = append(entries, tx.entries()...)
	}
	data, err := encode(entries)
	if err != nil {
		return err
	}
	if err := l.host.WriteFile(ctx, File, data, 0o600); err != nil {
		return err
	}
	l.transactions, l.size, l.torn = kept, len(data), false
	for _, b := range dropped {
		if err := l.dropCopy(ctx, b); err != nil {
			return err
		}
	}
	return nil
}

// squash selects what compact keeps. It drops the transactions that were rolled back. From a completed transaction it
// drops each state that an older run of the same step has saved too, and then the transaction if no state is left.
// An interrupted transaction stays whole. dropped lists the saved states whose copies can be removed.
func squash(transactions []Transaction) (kept []Transaction, dropped []Before) {
	saved := map[[4]string]bool{} // by step and resource
	seenSteps := map[string]bool{}
	for _, tx := range transactions {
		if tx.State == Undone {
			dropped = append(dropped, tx.Before...)
			continue
		}
		var before []Before
		for _, b := range tx.Before {
			key := [4]string{tx.Step, string(b.Type), b.Name, b.Mark}
			if tx.State == Done && saved[key] {
				dropped = append(dropped, b)
				continue
			}
			before = append(before, b)
			saved[key] = true
		}
		// The action of a step that saves no state may still have something to undo, so the step's first transaction stays.
		isFirstStateless := len(tx.Before) == 0 && !seenSteps[tx.Step]
		if tx.State == Intended || len(before) > 0 || isFirstStateless {
			tx.Before = before
			kept = append(kept, tx)
		}
		seenSteps[tx.Step] = true
	}
	return kept, dropped
}

// entries returns the lines of a transaction that was not rolled back.
func (tx *Transaction) entries() []Entry {
	out := []Entry{{Seq: tx.Seq, Kind: Intended, Time: tx.Time, Step: tx.Step, Action: tx.Action, Changes: tx.Changes}}
	for _, b := range tx.Before {
		out = append(out, Entry{Seq: tx.Seq, Kind: Kept, Time: tx.Time, Before: &b})
	}
	if tx.State == Done {
		out = append(out, Entry{Seq: tx.Seq, Kind: Done, Time: tx.Time})
	}
	return out
}

package journal

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"strconv"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
)

// Intent is the handle with which an action saves and restores the previous state in a transaction. It is safe for
// concurrent use.
//
// The executor gets an Intent from Log.Begin, and passes it to the action in a context (With, From). The action calls
// Keep or KeepFile before each change, and the executor calls Done at the end. A rollback calls Restore and then Undone.
type Intent struct {
	// Warn receives a message for each thing that Restore deliberately leaves in place. It may be nil.
	Warn func(string)

	log *Log
	seq int64 // the number of the transaction
	// covered means that older transactions have saved the original state, so this intent saves nothing; see CoveredBy.
	covered bool
}

type intentKey struct{}

// With returns a context that carries in.
func With(ctx context.Context, in *Intent) context.Context {
	return context.WithValue(ctx, intentKey{}, in)
}

// From returns the intent in ctx. It fails if ctx has no intent, because a change without a journal could not be
// rolled back.
func From(ctx context.Context) (*Intent, error) {
	in, ok := ctx.Value(intentKey{}).(*Intent)
	if !ok {
		return nil, errors.New("nothing may be changed without a journal")
	}
	return in, nil
}

// Transaction returns the current record of the transaction.
func (in *Intent) Transaction() (Transaction, error) {
	in.log.mu.Lock()
	defer in.log.mu.Unlock()
	tx, err := in.log.find(in.seq)
	if err != nil {
		return Transaction{}, err
	}
	return *tx, nil
}

// Keep saves states before they are changed, and returns when they are on the disk. A state that the transaction has
// saved already is not saved again, so that a retry does not record a half-changed state as the original.
func (in *Intent) Keep(ctx context.Context, before ...Before) error {
	if in.covered {
		return nil
	}
	l := in.log
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.reload(ctx); err != nil {
		return err
	}
	tx, err := l.find(in.seq)
	if err != nil {
		return err
	}
	var entries []Entry
	for _, b := range before {
		if err := b.check(); err != nil {
			return err
		}
		if tx.has(b) {
			continue
		}
		entries = append(entries, Entry{Seq: in.seq, Kind: Kept, Before: &b})
	}
	if len(entries) == 0 {
		return nil
	}
	return l.append(ctx, entries...)
}

// KeepFile saves the state of a path before the path is changed: the mode, the owner, and the content of a file or the
// target of a symbolic link. For a directory it saves only the mode and the owner. For a path that does not exist, it
// saves that fact and the parent directories that are missing too.
func (in *Intent) KeepFile(ctx context.Context, name string) error {
	if in.covered {
		return nil
	}
	tx, err := in.Transaction()
	if err != nil {
		return err
	}
	b := Before{Type: TypeFile, Name: name}
	if tx.has(b) {
		return nil
	}
	info, err := in.log.host.Stat(ctx, name)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		b.Absent = true
		if b.Made, err = Missing(ctx, in.log.host, name); err != nil {
			return err
		}
	case err != nil:
		return fmt.Errorf("save %s: %w", name, err)
	default:
		b.Mode, b.UID, b.GID, b.Link = info.Mode, info.UID, info.GID, info.Link
	}
	if info.Size > maxKept && info.Mode.IsRegular() {
		return cli.Hint(fmt.Errorf("%s: %s has %d bytes, too many to keep a copy", in.log.host.Name(), name, info.Size), "move it away")
	}
	if !b.Absent && info.Mode.IsRegular() {
		// The copy is named after the transaction's number and the state's position in the transaction, such as "12-0".
		b.Copy = strconv.FormatInt(in.seq, 10) + "-" + strconv.Itoa(len(tx.Before))
		if err := in.copyFile(ctx, name, b.Copy); err != nil {
			return err
		}
	}
	return in.Keep(ctx, b)
}

// copyFile copies the file name to the file copied in BeforeDir, and syncs the copy. Only root can read the copy.
func (in *Intent) copyFile(ctx context.Context, name, copied string) error {
	to := path.Join(BeforeDir, copied)
	for _, args := range [][]string{
		{"install", "-m", "0600", "-T", "--", name, to},
		{"sync", "--", to},
	} {
		if _, err := in.log.host.Run(ctx, host.Command{Args: args}); err != nil {
			return fmt.Errorf("save %s: %w", name, err)
		}
	}
	return nil
}

// Missing returns the directories above name that do not exist, the outermost
// first.
func Missing(ctx context.Context, h host.Host, name string) ([]string, error) {
	var missing []string
	for dir := path.Dir(name); dir != "/" && dir != "."; dir = path.Dir(dir) {
		_, err := h.Stat(ctx, dir)
		if err == nil {
			break
		}
		if !errors.Is(err, fs.ErrNotExist) {
			return nil, fmt.Errorf("inspect %s: %w", dir, err)
		}
		missing = append([]string{dir}, missing...)
	}
	return missing, nil
}

// Done records that the step has completed.
func (in *Intent) Done(ctx context.Context) error { return in.end(ctx, Done) }

// Undone records that the step was rolled back, and removes the saved copies of files. It is idempotent.
func (in *Intent) Undone(ctx context.Context) error {
	tx, err := in.Transaction()
	if err != nil {
		return err
	}
	if tx.State != Undone {
		if err := in.end(ctx, Undone); err != nil {
			return err
		}
	}
	for _, b := range tx.Before {
		if err := in.log.dropCopy(ctx, b); err != nil {
			return fmt.Errorf("remove saved state: %w", err)
		}
	}
	return nil
}

// end appends the transaction's Done or Undone line.
func (in *Intent) end(ctx context.Context, kind Kind) error {
	in.log.mu.Lock()
	defer in.log.mu.Unlock()
	return in.log.append(ctx, Entry{Seq: in.seq, Kind: kind})
}

// has reports whether the transaction has saved the state of the same resource.
func (tx *Transaction) has(b Before) bool {
	for _, k := range tx.Before {
		if k.Type == b.Type && k.Name == b.Name && k.Mark == b.Mark {
			return true
		}
	}
	return false
}

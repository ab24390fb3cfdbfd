package journal

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
)

// These are the paths of the journal on a host.
const (
	Dir       = "/var/lib/kubeinit"
	File      = Dir + "/journal.jsonl"
	BeforeDir = Dir + "/before" // mode 0700, its files 0600
)

// Bounds of a journal. host.Host reads files of at most 16 MiB, and a cluster's
// host has some fifty steps of a few hundred bytes each.
const (
	compactAt = 1 << 20 // bytes; a larger file is compacted
	maxFile   = 8 << 20 // bytes; a bigger one is refused
	maxKept   = 1 << 30 // bytes of a file that is kept before it changes; programs have some 100 MiB
	maxText   = 200     // bytes of one change
	maxTexts  = 50      // changes of one transaction
)

// Log is the journal of one host. It is safe for concurrent use within one process; the cluster lock excludes other
// processes.
type Log struct {
	h   host.Host
	now func() time.Time

	mu           sync.Mutex
	transactions []Transaction
	size         int
	torn         bool // the file does not end in a newline
	ready        bool // the file and the directories exist
	lost         bool // a write may have failed, so the file must be read again
}

// Open reads the journal of a host, and changes nothing. A host without one has
// an empty journal.
func Open(ctx context.Context, h host.Host) (*Log, error) {
	l := &Log{h: h, now: time.Now}
	if err := l.load(ctx); err != nil {
		return nil, err
	}
	return l, nil
}

// load reads the file. The caller holds mu or has the log for itself.
func (l *Log) load(ctx context.Context) error {
	data, err := l.h.ReadFile(ctx, File)
	if errors.Is(err, fs.ErrNotExist) {
		data, err = nil, nil
	}
	if err != nil {
		return fmt.Errorf("%s: read journal: %w", l.h.Name(), err)
	}
	entries, torn, err := decode(data)
	var transactions []Transaction
	if err == nil {
		transactions, err = fold(entries)
	}
	if err != nil {
		return cli.Hint(fmt.Errorf("%s: journal %s: %w", l.h.Name(), File, err),
			"inspect the file; without it kubeinit cannot roll back its changes on this host")
	}
	l.transactions, l.size, l.torn, l.lost = transactions, len(data), torn, false
	return nil
}

// reload reads the file again after a write whose outcome is unknown. The caller holds mu.
func (l *Log) reload(ctx context.Context) error {
	if !l.lost {
		return nil
	}
	return l.load(ctx)
}

// Transactions returns all transactions, the oldest first.
func (l *Log) Transactions() []Transaction {
	l.mu.Lock()
	defer l.mu.Unlock()
	transactions := slices.Clone(l.transactions)
	for i := range transactions {
		transactions[i].Before = slices.Clone(transactions[i].Before)
	}
	return transactions
}

// ToUndo returns the transactions that are not rolled back yet, in the order of a rollback: the newest first.
func (l *Log) ToUndo() []Transaction {
	transactions := slices.DeleteFunc(l.Transactions(), func(tx Transaction) bool { return tx.State == Undone })
	slices.Reverse(transactions)
	return transactions
}

// Interrupted reports whether a step began and did not complete.
func (l *Log) Interrupted(step string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.openTransaction(step) != nil
}

// openTransaction finds the interrupted transaction of a step. The caller holds mu.
func (l *Log) openTransaction(step string) *Transaction {
	for i := range l.transactions {
		if tx := &l.transactions[i]; tx.Step == step && tx.State == Intended {
			return tx
		}
	}
	return nil
}

// Begin records that a step is about to change the host, and returns when the record is on the disk. An interrupted
// step resumes its transaction, so that a rollback restores the state before the first attempt.
func (l *Log) Begin(ctx context.Context, step, action string, changes []string) (*Intent, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.prepare(ctx); err != nil {
		return nil, err
	}
	if err := l.reload(ctx); err != nil {
		return nil, err
	}
	if tx := l.openTransaction(step); tx != nil {
		return &Intent{log: l, seq: tx.Seq}, nil
	}
	seq := int64(1)
	if n := len(l.transactions); n > 0 {
		seq = l.transactions[n-1].Seq + 1
	}
	e := Entry{Seq: seq, Kind: Intended, Step: step, Action: action, Changes: shorten(changes)}
	if err := l.append(ctx, e); err != nil {
		return nil, err
	}
	return &Intent{log: l, seq: seq}, nil
}

// Resume returns the intent of a transaction from Transactions or ToUndo.
func (l *Log) Resume(tx Transaction) *Intent { return &Intent{log: l, seq: tx.Seq} }

// shorten limits the number and the length of the changes in an intent.
func shorten(changes []string) []string {
	var out []string
	for _, c := range changes[:min(len(changes), maxTexts)] {
		if len(c) > maxText {
			c = c[:maxText] + "…"
		}
		out = append(out, c)
	}
	return out
}

// prepare makes the file and the directories, and the file smaller if it is too
// big. The caller holds mu.
func (l *Log) prepare(ctx context.Context) error {
	if l.ready {
		return nil
	}
	if _, err := l.h.Run(ctx, host.Command{Args: []string{"install", "-d", "-m", "0755", "--", Dir}}); err != nil {
		return fmt.Errorf("prepare journal: %w", err)
	}
	if _, err := l.h.Run(ctx, host.Command{Args: []string{"install", "-d", "-m", "0700", "--", BeforeDir}}); err != nil {
		return fmt.Errorf("prepare journal: %w", err)
	}
	_, err := l.h.Stat(ctx, File)
	if errors.Is(err, fs.ErrNotExist) {
		err = l.h.WriteFile(ctx, File, nil, 0o600)
	}
	if err == nil && l.size > compactAt {
		err = l.compact(ctx)
	}
	if err != nil {
		return fmt.Errorf("%s: prepare journal: %w", l.h.Name(), err)
	}
	l.ready = true
	return nil
}

// appendScript adds its input of $2 bytes to the file $1, and has it on the disk
// when it ends. It writes nothing if the input is shorter: a script whose
// connection broke may find that out late, when others have written already. The
// status is EX_IOERR of sysexits.h then.
const appendScript = `set -e
data=$(cat; echo .)
[ "${#data}" -eq "$(($2 + 1))" ] || exit 74
printf '%s' "${data%.}" >>"$1"
sync -- "$1"
`

// append writes lines of one transaction to the disk, and then updates the state in memory. The caller holds mu.
func (l *Log) append(ctx context.Context, entries ...Entry) error {
	if err := l.reload(ctx); err != nil {
		return err
	}
	for i := range entries {
		entries[i].Time = l.now().UTC().Truncate(time.Millisecond)
		entries[i].Torn = l.torn && i == 0
	}
	data, err := encode(entries)
	if err != nil {
		return err
	}
	if l.torn {
		data = append([]byte{'\n'}, data...)
	}
	if l.size+len(data) > maxFile {
		return cli.Hint(fmt.Errorf("%s: journal %s is full", l.h.Name(), File), "kubeinit reset "+l.h.Name())
	}
	_, err = l.h.Run(ctx, host.Command{
		Args:  []string{"sh", "-c", appendScript, "kubeinit-journal", File, strconv.Itoa(len(data))},
		Stdin: bytes.NewReader(data),
	})
	if err != nil {
		l.lost = true
		return fmt.Errorf("write journal: %w", err)
	}
	l.size += len(data)
	l.torn = false
	return l.apply(entries)
}

// apply updates the transactions in memory with new lines.
func (l *Log) apply(entries []Entry) error {
	for _, e := range entries {
		if e.Kind == Intended {
			tx, err := fold([]Entry{e})
			if err != nil {
				return err
			}
			l.transactions = append(l.transactions, tx...)
			continue
		}
		tx, err := l.find(e.Seq)
		if err == nil {
			err = tx.add(e)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (l *Log) find(seq int64) (*Transaction, error) {
	for i := range l.transactions {
		if l.transactions[i].Seq == seq {
			return &l.transactions[i], nil
		}
	}
	return nil, fmt.Errorf("%s: journal has no entry %d", l.h.Name(), seq)
}

// compact rewrites the file without the transactions that were rolled back, and keeps only the oldest copy of each
// state that a step has saved. Unused copies of files are removed last; after a crash, End removes them. The caller
// holds mu.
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
	if err := l.h.WriteFile(ctx, File, data, 0o600); err != nil {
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

// squash selects the transactions and the saved states that compact keeps.
func squash(transactions []Transaction) (kept []Transaction, dropped []Before) {
	oldest := map[[4]string]bool{}
	known := map[string]bool{}
	for _, tx := range transactions {
		if tx.State == Undone {
			dropped = append(dropped, tx.Before...)
			continue
		}
		var before []Before
		for _, b := range tx.Before {
			key := [4]string{tx.Step, string(b.Type), b.Name, b.Mark}
			if tx.State == Done && oldest[key] {
				dropped = append(dropped, b)
				continue
			}
			before, oldest[key] = append(before, b), true
		}
		// A step that saves no state may still need one rollback.
		if tx.State == Intended || len(before) > 0 || len(tx.Before) == 0 && !known[tx.Step] {
			tx.Before = before
			kept = append(kept, tx)
		}
		known[tx.Step] = true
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

func (l *Log) dropCopy(ctx context.Context, b Before) error {
	if b.Copy == "" {
		return nil
	}
	return l.h.Remove(ctx, path.Join(BeforeDir, b.Copy))
}

// ErrNotUndone is returned by End while a transaction is not rolled back.
var ErrNotUndone = errors.New("the rollback is incomplete")

// End removes Dir with the journal, at the end of a reset. Unless force is set, End returns ErrNotUndone if a
// transaction is not rolled back.
func (l *Log) End(ctx context.Context, force bool) error {
	if left := l.ToUndo(); len(left) > 0 && !force {
		return fmt.Errorf("%s: %w: %d steps are left, the last is %s", l.h.Name(), ErrNotUndone, len(left), left[0].Step)
	}
	if err := CheckUnmounted(ctx, l.h, Dir+"/*"); err != nil {
		return err
	}
	if _, err := l.h.Run(ctx, host.Command{Args: []string{"rm", "-rf", "--one-file-system", "--", Dir}}); err != nil {
		return fmt.Errorf("remove journal: %w", err)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.transactions, l.size, l.torn, l.ready = nil, 0, false, false
	return nil
}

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
	BeforeDir = Dir + "/before" // holds the copies of replaced files; mode 0700, its files 0600
)

// These are the limits of a journal. host.Host reads files of at most 16 MiB, and a cluster's host has some fifty steps
// of a few hundred bytes each.
const (
	compactAt = 1 << 20 // bytes; a larger file is compacted
	maxFile   = 8 << 20 // bytes; a bigger one is refused
	maxKept   = 1 << 30 // bytes of the largest file of which a copy is saved; programs have some 100 MiB
	maxText   = 200     // bytes of the description of one change
	maxTexts  = 50      // descriptions of changes in one transaction
)

// Log is the journal of one host. It holds the transactions of the file in memory. Each new line goes to the disk first,
// and to the memory second. If a write fails, the line may still have reached the disk, so the Log reads the file again
// before the next write.
//
// A Log is safe for concurrent use within one process. The cluster lock (phase.Lock) excludes other processes.
type Log struct {
	host host.Host
	now  func() time.Time

	mu           sync.Mutex // guards the fields below
	configEdited *bool      // see Intent.spareEditedConfig; nil until a rollback has asked
	transactions []Transaction
	size         int  // of the file, in bytes
	torn         bool // the last line of the file may be incomplete, because a write was cut off
	ready        bool // the file and the directories exist
	stale        bool // a write may have failed, so the file must be read again
}

// Open reads the journal of a host, and changes nothing. A host without the file has an empty journal.
func Open(ctx context.Context, h host.Host) (*Log, error) {
	l := &Log{host: h, now: time.Now}
	if err := l.load(ctx); err != nil {
		return nil, err
	}
	return l, nil
}

// load replaces the state in memory with the content of the file. The caller holds mu or is the only user of the Log.
func (l *Log) load(ctx context.Context) error {
	data, err := l.host.ReadFile(ctx, File)
	if errors.Is(err, fs.ErrNotExist) {
		data, err = nil, nil
	}
	if err != nil {
		return fmt.Errorf("%s: read journal: %w", l.host.Name(), err)
	}
	entries, torn, err := decode(data)
	var transactions []Transaction
	if err == nil {
		transactions, err = fold(entries)
	}
	if err != nil {
		return cli.Hint(fmt.Errorf("%s: journal %s: %w", l.host.Name(), File, err),
			"inspect the file; without it kubeinit cannot roll back its changes on this host")
	}
	for i := range transactions {
		transactions[i].convert()
	}
	l.transactions, l.size, l.torn, l.stale = transactions, len(data), torn, false
	return nil
}

// reload reads the file again after a write whose outcome is unknown. The caller holds mu.
func (l *Log) reload(ctx context.Context) error {
	if !l.stale {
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

// prepare creates the directories and the file before the first write, and compacts a file that is larger than
// compactAt. The caller holds mu.
func (l *Log) prepare(ctx context.Context) error {
	if l.ready {
		return nil
	}
	if _, err := l.host.Run(ctx, host.Command{Args: []string{"install", "-d", "-m", "0755", "--", Dir}}); err != nil {
		return fmt.Errorf("prepare journal: %w", err)
	}
	if _, err := l.host.Run(ctx, host.Command{Args: []string{"install", "-d", "-m", "0700", "--", BeforeDir}}); err != nil {
		return fmt.Errorf("prepare journal: %w", err)
	}
	_, err := l.host.Stat(ctx, File)
	if errors.Is(err, fs.ErrNotExist) {
		err = l.host.WriteFile(ctx, File, nil, 0o600)
	}
	if err == nil && l.size > compactAt {
		err = l.compact(ctx)
	}
	if err != nil {
		return fmt.Errorf("%s: prepare journal: %w", l.host.Name(), err)
	}
	l.ready = true
	return nil
}

// appendScript appends $2 bytes from its standard input to the file $1, and syncs the file to the disk.
// If the connection breaks, the input is shorter. The script then writes nothing and exits with 74 (EX_IOERR of
// sysexits.h), because it may notice the break late, when other scripts have already appended their lines.
// The dot keeps the command substitution from stripping the final newline.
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
	// After an incomplete line, the first new entry begins on a new line and sets Torn. Readers then skip the incomplete line.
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
		return cli.Hint(fmt.Errorf("%s: journal %s is full", l.host.Name(), File), "kubeinit reset -f FILE "+l.host.Name())
	}
	_, err = l.host.Run(ctx, host.Command{
		Args:  []string{"sh", "-c", appendScript, "kubeinit-journal", File, strconv.Itoa(len(data))},
		Stdin: bytes.NewReader(data),
	})
	if err != nil {
		l.stale = true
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
			tx, err := fold([]Entry{e}) // returns the one transaction that e begins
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

// find returns the transaction with the number seq. The caller holds mu.
func (l *Log) find(seq int64) (*Transaction, error) {
	for i := range l.transactions {
		if l.transactions[i].Seq == seq {
			return &l.transactions[i], nil
		}
	}
	return nil, fmt.Errorf("%s: journal has no entry %d", l.host.Name(), seq)
}

// dropCopy removes the copy under BeforeDir that belongs to a saved state, if the state has a copy.
func (l *Log) dropCopy(ctx context.Context, b Before) error {
	if b.Copy == "" {
		return nil
	}
	return l.host.Remove(ctx, path.Join(BeforeDir, b.Copy))
}

// ErrNotUndone is returned by End while a transaction is not rolled back.
var ErrNotUndone = errors.New("the rollback is incomplete")

// End removes Dir with the journal, at the end of a reset. Unless force is set, End returns ErrNotUndone if a
// transaction is not rolled back.
func (l *Log) End(ctx context.Context, force bool) error {
	if left := l.ToUndo(); len(left) > 0 && !force {
		return fmt.Errorf("%s: %w: %d steps are left, the last is %s", l.host.Name(), ErrNotUndone, len(left), left[0].Step)
	}
	if err := CheckUnmounted(ctx, l.host, Dir+"/*"); err != nil {
		return err
	}
	if _, err := l.host.Run(ctx, host.Command{Args: []string{"rm", "-rf", "--one-file-system", "--", Dir}}); err != nil {
		return fmt.Errorf("remove journal: %w", err)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.transactions, l.size, l.torn, l.ready = nil, 0, false, false
	return nil
}

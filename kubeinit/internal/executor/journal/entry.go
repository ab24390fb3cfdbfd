package journal

import (
	"bytes"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"
)

// Entry is one line of the journal.
type Entry struct {
	// Seq is the number of the transaction. The numbers increase from 1.
	Seq  int64     `json:"seq"`
	Kind Kind      `json:"kind"`
	Time time.Time `json:"time"`
	// Step is the step's ID, Action its title and Changes its planned changes. Only an intent has these fields, and
	// they hold no secrets.
	Step    string   `json:"step,omitempty"`
	Action  string   `json:"action,omitempty"`
	Changes []string `json:"changes,omitempty"`
	// Before is the saved state in a line of the kind Kept.
	Before *Before `json:"before,omitempty"`
	// Torn says that a crash cut off the line above, so that decode must skip that line.
	Torn bool `json:"torn,omitempty"`
}

// Kind is the type of a line.
type Kind string

// The kinds of lines.
const (
	Intended Kind = "intent"
	Kept     Kind = "before"
	Done     Kind = "done"
	Undone   Kind = "undone"
)

// Transaction is the record of one run of a step on a host.
type Transaction struct {
	Seq     int64
	Time    time.Time // of the intent
	Step    string    // the step's ID
	Action  string    // the step's title
	Changes []string  // the planned changes
	Before  []Before  // in the order in which they were saved
	State   Kind      // Intended (interrupted), Done or Undone
}

// Host returns the name that the host had in the inventory when the step ran. The name is empty unless the step's ID
// has the form phase/host/name.
func (tx *Transaction) Host() string {
	if parts := strings.SplitN(tx.Step, "/", 3); len(parts) == 3 {
		return parts[1]
	}
	return ""
}

// decode parses the lines of a journal. The only damage that a crash can do is a torn line, which was not written to
// its end. decode skips a line that does not parse if that line is the last, or if the next entry acknowledges the
// damage with Entry.Torn. Other damage is an error. The result torn reports that the file ends in a torn line.
func decode(data []byte) (entries []Entry, torn bool, err error) {
	lines := bytes.Split(data, []byte("\n"))
	for n, line := range lines {
		last := n == len(lines)-1
		if last && len(line) == 0 { // the file is empty, or ends in a newline
			return entries, torn, nil
		}
		var e Entry
		parseErr := json.Unmarshal(line, &e)
		// Here, torn still describes the previous line.
		if torn && parseErr == nil && !e.Torn {
			return nil, false, fmt.Errorf("line %d is damaged", n) // n counts from 0, so this names the previous line
		}
		torn = parseErr != nil
		if !torn {
			entries = append(entries, e)
		}
	}
	// A last line without a newline may be incomplete, so the next entry must begin on a new line.
	return entries, true, nil
}

// fold groups lines into transactions, ordered by number.
func fold(entries []Entry) ([]Transaction, error) {
	var transactions []Transaction
	for _, e := range entries {
		if e.Kind == Intended {
			n := len(transactions)
			repeatsNumber := n > 0 && e.Seq <= transactions[n-1].Seq
			if e.Seq < 1 || repeatsNumber {
				return nil, fmt.Errorf("entry %d begins out of order", e.Seq)
			}
			transactions = append(transactions, Transaction{Seq: e.Seq, Time: e.Time, Step: e.Step, Action: e.Action, Changes: e.Changes, State: Intended})
			continue
		}
		i, found := slices.BinarySearchFunc(transactions, e.Seq, func(tx Transaction, seq int64) int {
			return int(min(max(tx.Seq-seq, -1), 1)) // the sign of the difference
		})
		if !found {
			return nil, fmt.Errorf("entry %d was never begun", e.Seq)
		}
		if err := transactions[i].add(e); err != nil {
			return nil, err
		}
	}
	return transactions, nil
}

// add applies a line that follows the transaction's intent.
func (tx *Transaction) add(e Entry) error {
	switch {
	case tx.State == Undone && e.Kind != Undone:
		return fmt.Errorf("entry %d continues after it was rolled back", tx.Seq)
	case e.Kind == Kept && e.Before != nil:
		if err := e.Before.check(); err != nil {
			return fmt.Errorf("entry %d: %w", tx.Seq, err)
		}
		tx.Before = append(tx.Before, *e.Before)
	case e.Kind == Done, e.Kind == Undone:
		tx.State = e.Kind
	default:
		return fmt.Errorf("entry %d has a line of unknown kind %q", tx.Seq, e.Kind)
	}
	return nil
}

// encode returns the lines in the format of the file.
func encode(entries []Entry) ([]byte, error) {
	var b bytes.Buffer
	for _, e := range entries {
		line, err := json.Marshal(e)
		if err != nil {
			return nil, fmt.Errorf("write entry %d: %w", e.Seq, err)
		}
		b.Write(append(line, '\n'))
	}
	return b.Bytes(), nil
}

package declared

import (
	"cmp"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"
)

// History says who has changed which lines of an organisation (docs/decisions/0019-apply-is-one-transaction.md).
//
// It keeps an outdated file from silently undoing a later change. An exported file carries its Base, the version of the
// history at the time of the export. Suppose that one operator exports a file, and another operator then adds a rule.
// Applying the first file would remove that rule. Reversals detects this, because the rule's line has changed after the base.
//
// The issuers replicate the history in their ledger, so its JSON form is stored. A History is immutable.
// The zero value knows nothing.
type History struct {
	Version Version  `json:"version,omitempty"`
	Lines   []LineID `json:"lines,omitempty"`   // all lines of the organisation at Version
	Entries []Entry  `json:"entries,omitempty"` // the latest first
	Dropped Version  `json:"dropped,omitempty"` // the version of the latest entry that was dropped for the size limits
}

// Version orders the changes. It is the Unix time of a change, raised if necessary above every version that the issuer knew.
type Version int64

// Entry is one change.
type Entry struct {
	Version Version   `json:"version"`
	Time    time.Time `json:"time"`
	Author
}

// Author describes the applied file that has made a change. An Author that has only Lines stands for any other command.
type Author struct {
	Copy       Copy     `json:"copy,omitzero"`
	Origin     string   `json:"origin,omitempty"`     // tells apart the files of one working copy
	RolledBack bool     `json:"rolledBack,omitempty"` // the change is the rollback of that file
	Lines      []LineID `json:"lines,omitempty"`      // the lines that the author has changed
	Policy     []byte   `json:"policy,omitempty"`     // the trust.PolicyStamp of the policy that was signed for the file
}

// Copy identifies a working copy of a file: one export, as one user keeps it in one place.
type Copy struct {
	Export string `json:"export,omitempty"` // the Base.Export of the file
	Name   string `json:"name,omitempty"`   // such as the user and the directory
}

// Limits of a History, which keep it within one response of the peer API.
const (
	maxEntries      = 256
	maxChangedLines = 16384
	// MaxCopyName is the limit of Copy.Name and Author.Origin in bytes.
	MaxCopyName = 200
	// maxVersion is the end of the year 9999.
	maxVersion = 253402300799
)

// Check refuses a History that no issuer can have written, because a version is out of range or a name is too long.
func (h History) Check() error {
	invalidEntry := func(e Entry) bool { return e.Version > h.Version || max(len(e.Copy.Name), len(e.Origin)) > MaxCopyName }
	invalidVersion := h.Version < 0 || h.Version > maxVersion || h.Dropped > h.Version
	if invalidVersion || slices.ContainsFunc(h.Entries, invalidEntry) {
		return errors.New("the history of the organisation is invalid")
	}
	return nil
}

// Join merges the histories of two issuers. The result has the Version and Lines of the later history, and the entries of
// both, without the oldest entries beyond the size limits. Join is commutative, associative and idempotent.
func (h History) Join(other History) History {
	out := h
	if cmp.Or(cmp.Compare(other.Version, h.Version), slices.Compare(other.Lines, h.Lines)) > 0 {
		out = other
	}
	out.Dropped = max(h.Dropped, other.Dropped)
	out.Entries = slices.Concat(h.Entries, other.Entries)
	slices.SortFunc(out.Entries, compareEntries)
	out.Entries = slices.CompactFunc(out.Entries, func(a, b Entry) bool { return compareEntries(a, b) == 0 })
	// Find the latest entry that exceeds a size limit. That entry and all older entries are dropped.
	lines := 0
	for i, e := range out.Entries {
		lines += len(e.Lines)
		if i == maxEntries || lines > maxChangedLines {
			out.Dropped = max(out.Dropped, e.Version)
			break
		}
	}
	out.Entries = slices.DeleteFunc(out.Entries, func(e Entry) bool { return e.Version <= out.Dropped })
	return out
}

// compareEntries orders entries with the latest first. The other fields break ties, so that all issuers get the same order.
func compareEntries(a, b Entry) int {
	return cmp.Or(
		cmp.Compare(b.Version, a.Version),
		cmp.Compare(a.Copy.Name, b.Copy.Name),
		cmp.Compare(a.Copy.Export, b.Copy.Export),
		cmp.Compare(a.Origin, b.Origin),
		slices.Compare(a.Lines, b.Lines),
		a.Time.Compare(b.Time),
	)
}

// Observe compares the present lines of the organisation with h.Lines, and returns the history with entries for the difference.
// author.Lines are the lines that the author intended to change. The changed lines among them form the author's entry.
// All other changed lines form an entry without an author, which stands for other commands.
func (h History) Observe(present []Line, author Author, now time.Time) History {
	ids := IDs(present)
	if h.Version == 0 { // the first observation records the lines, and no change
		h = History{Version: h.nextVersion(now), Lines: ids}
	}
	intended := setOf(author.Lines)
	var others Author
	author.Lines = nil
	for _, id := range slices.Sorted(maps.Keys(editsBetween(h.Lines, ids))) {
		if intended[id] {
			author.Lines = append(author.Lines, id)
		} else {
			others.Lines = append(others.Lines, id)
		}
	}
	if len(others.Lines) > 0 {
		h = h.withEntry(others, ids, now)
	}
	if len(author.Lines) > 0 {
		h = h.withEntry(author, ids, now)
	}
	return h
}

// nextVersion returns the version of a change at the time now.
func (h History) nextVersion(now time.Time) Version {
	return min(max(h.Version+1, Version(now.Unix())), maxVersion)
}

// withEntry returns the history with a new entry by author. lines are all lines of the organisation after the change.
func (h History) withEntry(author Author, lines []LineID, now time.Time) History {
	version := h.nextVersion(now)
	return h.Join(History{Version: version, Lines: lines, Entries: []Entry{{version, now.UTC().Truncate(time.Second), author}}})
}

// Reversal is a change in a file that would undo another change, which was made after the base of that file.
type Reversal struct {
	Change
	Of Entry // the change that would be undone; zero if the history does not reach back to the base
	// Stale says that the undone change is not from this working copy. Otherwise it is from another Author.Origin of this copy.
	Stale bool
}

// Reversals returns those changes of a file that would undo the work of another file or of a command. by describes the
// file, and base is the version from which the file was made.
//
// A change is a reversal if the latest entry for its line is newer than base, and is not from the same file.
// If entries after base were dropped, a change of a line without an entry counts as a reversal too.
func (h History) Reversals(changes []Change, by Author, base Version) (reversals []Reversal) {
	// A script may keep the same base for more changes than the history holds. If its working copy still has an entry,
	// the script has applied a file after all dropped changes, so these do not make its file stale.
	appliedSince := by.Copy != Copy{} && slices.ContainsFunc(h.Entries, func(e Entry) bool { return e.Copy == by.Copy })
	mayLackDropped := base < h.Dropped && !appliedSince
	latest := make(map[LineID]Entry) // the latest entry that has changed each line
	for _, e := range slices.Backward(h.Entries) {
		for _, id := range e.Lines {
			latest[id] = e
		}
	}
	for _, change := range changes {
		e, recorded := latest[change.ID()]
		sameFile := e.Copy == by.Copy && e.Origin == by.Origin
		switch {
		case !recorded && mayLackDropped:
			reversals = append(reversals, Reversal{Change: change, Stale: true})
		case recorded && e.Version > base && !sameFile:
			reversals = append(reversals, Reversal{Change: change, Of: e, Stale: e.Copy != by.Copy})
		}
	}
	return reversals
}

// Base is the version from which a file was made. The zero value is that of a file without a base.
type Base struct {
	Version Version
	Export  string // random, so that two exports are two working copies
}

// NewBase returns the base of a new export.
func NewBase(version Version) Base {
	var export [4]byte
	_, _ = rand.Read(export[:]) // never fails (crypto/rand)
	return Base{version, hex.EncodeToString(export[:])}
}

// String returns what ParseBase reads.
func (b Base) String() string { return fmt.Sprintf("%d-%s", b.Version, b.Export) }

// ParseBase reads a base. The empty text is no base.
func ParseBase(text string) (Base, error) {
	if text == "" {
		return Base{}, nil
	}
	number, export, _ := strings.Cut(text, "-")
	version, err := strconv.ParseUint(number, 10, 63)
	validVersion := err == nil && version != 0 && version <= maxVersion
	raw, err := hex.DecodeString(export)
	validExport := err == nil && len(raw) == 4
	if !validVersion || !validExport {
		return Base{}, fmt.Errorf("base %.40q: want a number, a hyphen and 8 hex digits, as meshd export prints them", text)
	}
	return Base{Version(version), export}, nil
}

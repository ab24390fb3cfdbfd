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

// History says who has changed which lines of an organisation (docs/decisions/0019-apply-is-one-transaction.md). The issuers
// replicate it in their ledger, so its JSON form is stored. A History is immutable. The zero value knows nothing.
type History struct {
	Version Version  `json:"version,omitempty"`
	Lines   []LineID `json:"lines,omitempty"`   // of that version
	Entries []Entry  `json:"entries,omitempty"` // the latest first
	Dropped Version  `json:"dropped,omitempty"` // the latest entry that is no longer kept
}

// Version is about the Unix time of a change, and higher than that of each change that its issuer knew.
type Version int64

// Entry is one change.
type Entry struct {
	Version Version   `json:"version"`
	Time    time.Time `json:"time"`
	Author
}

// Author is a file that was applied. The zero value stands for the other commands, and for issuers of earlier releases.
type Author struct {
	Copy       Copy     `json:"copy,omitzero"`
	Origin     string   `json:"origin,omitempty"`     // tells apart the files of one working copy
	RolledBack bool     `json:"rolledBack,omitempty"` // the change is the rollback of that file
	Lines      []LineID `json:"lines,omitempty"`      // that it has changed
	Policy     []byte   `json:"policy,omitempty"`     // the trust.PolicyStamp of what it has signed
}

// Copy identifies a working copy of a file.
type Copy struct {
	Export string `json:"export,omitempty"` // Base.Export
	Name   string `json:"name,omitempty"`   // its user and its place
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

// Check refuses a History that no issuer writes.
func (h History) Check() error {
	outside := func(e Entry) bool { return e.Version > h.Version || max(len(e.Copy.Name), len(e.Origin)) > MaxCopyName }
	if h.Version < 0 || h.Version > maxVersion || h.Dropped > h.Version || slices.ContainsFunc(h.Entries, outside) {
		return errors.New("the history of the organisation is invalid")
	}
	return nil
}

// Join merges the histories of two issuers. It is commutative, associative and idempotent.
func (h History) Join(other History) History {
	out := h
	if cmp.Or(cmp.Compare(other.Version, h.Version), slices.Compare(other.Lines, h.Lines)) > 0 {
		out = other
	}
	out.Dropped = max(h.Dropped, other.Dropped)
	out.Entries = slices.Concat(h.Entries, other.Entries)
	slices.SortFunc(out.Entries, compareEntries)
	out.Entries = slices.CompactFunc(out.Entries, func(a, b Entry) bool { return compareEntries(a, b) == 0 })
	lines := 0
	for i, e := range out.Entries {
		if lines += len(e.Lines); i == maxEntries || lines > maxChangedLines {
			out.Dropped = max(out.Dropped, e.Version)
			break
		}
	}
	out.Entries = slices.DeleteFunc(out.Entries, func(e Entry) bool { return e.Version <= out.Dropped })
	return out
}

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

// Observe returns the history with the present lines of the organisation. It attributes a difference to the author if the
// author has set out to change that line, and else to the other commands.
func (h History) Observe(present []Line, author Author, now time.Time) History {
	ids := IDs(present)
	if h.Version == 0 {
		h = History{Version: h.next(now), Lines: ids}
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
		h = h.with(others, ids, now)
	}
	if len(author.Lines) > 0 {
		h = h.with(author, ids, now)
	}
	return h
}

func (h History) next(now time.Time) Version {
	return min(max(h.Version+1, Version(now.Unix())), maxVersion)
}

func (h History) with(author Author, lines []LineID, now time.Time) History {
	version := h.next(now)
	return h.Join(History{Version: version, Lines: lines, Entries: []Entry{{version, now.UTC().Truncate(time.Second), author}}})
}

// Reversal is a change of a file that undoes a change which was made after the base of that file.
type Reversal struct {
	Change
	Of Entry // zero if the history no longer reaches back to the file
	// Stale says that the change is not from this working copy. Otherwise the change is from another Author.Origin.
	Stale bool
}

// Reversals returns those changes of a file whose lines were changed since its base, other than by the same file.
func (h History) Reversals(changes []Change, by Author, base Version) (reversals []Reversal) {
	// A script keeps its base for more changes than the history holds. Its last file was applied after the dropped changes.
	appliedSince := by.Copy != Copy{} && slices.ContainsFunc(h.Entries, func(e Entry) bool { return e.Copy == by.Copy })
	mayLackDropped := base < h.Dropped && !appliedSince
	latest := make(map[LineID]Entry)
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
	if raw, badHex := hex.DecodeString(export); err != nil || badHex != nil || len(raw) != 4 || version == 0 || version > maxVersion {
		return Base{}, fmt.Errorf("base %.40q: want a number, a hyphen and 8 hex digits, as meshd export prints them", text)
	}
	return Base{Version(version), export}, nil
}

package routeset

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/overlay/core"
)

// File is the name of the state file with all sets.
const File = "routesets"

// stored is the JSON form of the state file.
type stored struct {
	Version int   `json:"version"`
	Sets    []Set `json:"sets"`
}

const storedVersion = 1

// Load reads the sets that Save stored, in the order of their names. Without a file, there are no sets.
// The error for a file with invalid content wraps core.ErrStateCorrupt.
func Load(store core.Store) ([]Set, error) {
	b, err := store.Load(File)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	sets, err := decode(b)
	if err != nil {
		return nil, fmt.Errorf("%s: %w: %w", File, err, core.ErrStateCorrupt)
	}
	return sets, nil
}

// decode parses the state file. It encodes each set again and passes it to Parse, so that a stored set gets the same
// checks as a new set.
func decode(b []byte) ([]Set, error) {
	var s stored
	if err := json.Unmarshal(b, &s); err != nil {
		return nil, err
	}
	if s.Version != storedVersion {
		return nil, fmt.Errorf("version %d, want %d", s.Version, storedVersion)
	}
	if len(s.Sets) > MaxSets {
		return nil, fmt.Errorf("%d sets, want at most %d", len(s.Sets), MaxSets)
	}
	for i, set := range s.Sets {
		if i > 0 && s.Sets[i-1].Name >= set.Name {
			return nil, fmt.Errorf("route set %q is out of order", set.Name)
		}
		again, err := json.Marshal(contentOf(set))
		if err != nil {
			return nil, err
		}
		if s.Sets[i], err = Parse(set.Name, again); err != nil {
			return nil, err
		}
	}
	return s.Sets, nil
}

// contentOf returns a value whose JSON encoding Parse reads.
func contentOf(s Set) map[string]any {
	return map[string]any{"announce": s.Announce, "lan": s.LAN}
}

// Save stores all sets. They are on disk when Save returns.
func Save(store core.Store, sets []Set) error {
	sorted := slices.SortedFunc(slices.Values(sets), byName)
	b, err := json.MarshalIndent(stored{storedVersion, sorted}, "", "  ")
	if err != nil {
		return err
	}
	return store.Save(File, append(b, '\n'))
}

func byName(a, b Set) int { return strings.Compare(a.Name, b.Name) }

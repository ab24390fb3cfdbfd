package cluster

import (
	"errors"
	"maps"
	"slices"

	"github.com/planetmesh/planetmesh/internal/cli"
)

// hintOf returns the fix that an error names, or "".
func hintOf(err error) string {
	for ; err != nil; err = errors.Unwrap(err) {
		if e, ok := err.(*cli.Error); ok && e.Hint != "" {
			return e.Hint
		}
	}
	return ""
}

// joinByHost joins errors in the order of the hosts' names.
func joinByHost(errs map[string]error) error {
	var all []error
	for _, name := range slices.Sorted(maps.Keys(errs)) {
		all = append(all, errs[name])
	}
	return errors.Join(all...)
}

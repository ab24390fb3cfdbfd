package main

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math"
	"os"
	"slices"
)

// agreement is by how many percent a result may differ between the back ends.
const agreement = 5

// exchangeResults saves the results of the local back end, or compares those of the cluster with the saved results.
func (l lab) exchangeResults(file string) error {
	if *local {
		text, err := json.Marshal(l.results)
		return errors.Join(err, os.WriteFile(file, text, 0o644))
	}
	var saved map[string]float64
	text, err := os.ReadFile(file)
	if err := cmp.Or(err, json.Unmarshal(text, &saved)); err != nil {
		return fmt.Errorf("the results of the local back end: %w", err)
	}
	fmt.Fprintln(l.out, "\n| result | one machine | cluster | difference |\n|---|---:|---:|---:|")
	for _, name := range slices.Sorted(maps.Keys(l.results)) {
		difference := 100 * (saved[name]/l.results[name] - 1)
		fmt.Fprintf(l.out, "| %s | %.4g | %.4g | %+.1f %% |\n", name, saved[name], l.results[name], difference)
		if !(math.Abs(difference) <= agreement) {
			err = errors.Join(err, fmt.Errorf("%s: the back ends differ by more than %d %%", name, agreement))
		}
	}
	return err
}

package main

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// report has the state of every conformance test by its name, also of the tests that did not run.
type report map[string]string

// The states that are no failure (SpecState of Ginkgo's package types).
const (
	passed  = "passed"
	skipped = "skipped"
)

// parseReport reads the file of Ginkgo's --json-report.
func parseReport(text []byte) (report, error) {
	var suites []struct {
		SpecReports []struct {
			ContainerHierarchyTexts           []string
			LeafNodeType, LeafNodeText, State string
		}
	}
	if err := json.Unmarshal(text, &suites); err != nil {
		return nil, fmt.Errorf("read Ginkgo's report: %w", err)
	}
	r := report{}
	for _, suite := range suites {
		for _, s := range suite.SpecReports {
			name := strings.Join(append(s.ContainerHierarchyTexts, s.LeafNodeText), " ")
			if s.LeafNodeType == "It" && strings.Contains(name, "[Conformance]") {
				r[name] = s.State
			}
		}
	}
	return r, nil
}

func (r report) count(state string) (n int) {
	for _, s := range r {
		if s == state {
			n++
		}
	}
	return n
}

func (r report) ran() int { return len(r) - r.count(skipped) }

func (r report) failed() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(r)), func(name string) bool { return r[name] == passed || r[name] == skipped })
}

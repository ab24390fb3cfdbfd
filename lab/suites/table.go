package main

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
)

const tableFile = ".ci/suites.yaml"

// A tier says which commands run a suite. The head of the table explains the tiers, and the fields of a suite.
type tier string

const (
	tierAlways tier = "always"
	tierCI     tier = "ci"
	tierHeavy  tier = "heavy"
	tierManual tier = "manual"
)

var tiers = []tier{tierAlways, tierCI, tierHeavy, tierManual}

var tierTitles = map[tier]string{
	tierAlways: "Suites that .ci/run and make ci always run",
	tierCI:     "Further suites of make ci, which .ci/run adds after a change",
	tierHeavy:  "Demos and heavy suites of make test-all",
	tierManual: "Tools and measurements",
}

// shards is the number of parts of make test-all.
const shards = 4

type table struct {
	Everything words   `yaml:"everything"`
	Prelude    string  `yaml:"prelude"`
	Suites     []suite `yaml:"suites"`
}

type suite struct {
	Name       string `yaml:"name"`
	Tier       tier   `yaml:"tier"`
	Help       string `yaml:"help"`
	About      words  `yaml:"about"`
	Needs      words  `yaml:"needs"`
	Builds     words  `yaml:"builds"`
	Run        string `yaml:"run"`
	Privileged bool   `yaml:"privileged"`
	Timed      bool   `yaml:"timed"`
	Shard      int    `yaml:"shard"`
	CoveredBy  string `yaml:"coveredBy"`
	Combines   words  `yaml:"combines"`
}

// words is a list whose items are separated by white space.
type words string

func (w words) list() []string { return strings.Fields(string(w)) }

func loadTable(file string) (*table, error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	t, err := parseTable(text)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", file, err)
	}
	return t, nil
}

func parseTable(text []byte) (*table, error) {
	t := new(table)
	decoder := yaml.NewDecoder(bytes.NewReader(text))
	decoder.KnownFields(true)
	if err := decoder.Decode(t); err != nil {
		return nil, err
	}
	for i := range t.Suites {
		s := &t.Suites[i]
		s.Shard = cmp.Or(s.Shard, 1)
		if err := t.check(i); err != nil {
			return nil, fmt.Errorf("suite %q: %w", s.Name, err)
		}
	}
	return t, nil
}

// check returns the first fault of row i.
func (t *table) check(i int) error {
	s := t.Suites[i]
	baseName, variables := splitName(s.Name)
	base, _ := t.find(baseName)
	cover, _ := t.find(s.CoveredBy)
	isUnknown := func(name string) bool {
		_, found := t.find(name)
		return !found
	}
	switch {
	case s.Name == "":
		return errors.New("the suite has no name")
	case slices.ContainsFunc(t.Suites[:i], func(earlier suite) bool { return earlier.Name == s.Name }):
		return errors.New("an earlier suite has the same name")
	case !slices.Contains(tiers, s.Tier):
		return fmt.Errorf("tier must be one of %q", tiers)
	case s.Shard < 1 || s.Shard > shards:
		return fmt.Errorf("shard must be 1 to %d", shards)
	case base.Run == "" || base.Help == "":
		return fmt.Errorf("suite %s needs the keys run and help", baseName)
	case len(variables) > 0 && s.Run != "":
		return fmt.Errorf("the command is that of suite %s; delete the key run", baseName)
	case len(variables) > 0 && s.inCI():
		return errors.New("a suite of CI takes no variable in its name")
	case s.Tier != tierManual && s.About == "":
		return errors.New("the key about is missing, so no change would select the suite")
	case s.CoveredBy != "" && (!cover.inTestAll() || cover.CoveredBy != ""):
		return fmt.Errorf("coveredBy must name a suite that make test-all runs, and not %s", s.CoveredBy)
	case slices.ContainsFunc(s.Combines.list(), isUnknown):
		return fmt.Errorf("combines must name suites, and not %s", s.Combines)
	}
	return nil
}

// splitName splits "e2e-kube,PART=install" into the suite and its variables.
func splitName(name string) (base string, variables []string) {
	parts := strings.Split(name, ",")
	return parts[0], parts[1:]
}

func (t *table) find(name string) (suite, bool) {
	i := slices.IndexFunc(t.Suites, func(s suite) bool { return s.Name == name })
	if i < 0 {
		return suite{}, false
	}
	return t.Suites[i], true
}

func (t *table) where(keep func(suite) bool) []suite {
	return slices.DeleteFunc(slices.Clone(t.Suites), func(s suite) bool { return !keep(s) })
}

func (s suite) inCI() bool { return s.Tier == tierAlways || s.Tier == tierCI }

func (s suite) inTestAll() bool { return s.inCI() || s.Tier == tierHeavy }

// testAll returns the candidates of make test-all, shard after shard.
func (t *table) testAll() []suite {
	suites := t.where(suite.inTestAll)
	slices.SortStableFunc(suites, func(a, b suite) int { return a.Shard - b.Shard })
	return suites
}

// withoutRepetition returns the names without the suites that others among them cover, and with combined suites for their parts.
func (t *table) withoutRepetition(names []string) []string {
	kept := slices.DeleteFunc(slices.Clone(names), func(name string) bool {
		s, _ := t.find(name)
		return slices.Contains(names, s.CoveredBy)
	})
	for _, s := range t.where(func(s suite) bool { return s.Combines != "" }) {
		parts := s.Combines.list()
		if slices.ContainsFunc(parts, func(part string) bool { return !slices.Contains(kept, part) }) {
			continue
		}
		kept[slices.Index(kept, parts[0])] = s.Name
		kept = slices.DeleteFunc(kept, func(name string) bool { return slices.Contains(parts, name) })
	}
	return kept
}

// step returns the command of a suite, which expects that prepare has run.
func (t *table) step(s suite) step {
	return shellStep(s.Name, t.Prelude, `eval "set -- ${TESTFLAGS:-}"`, s.Run)
}

// prepare returns the step that installs what the suites need, and builds their programs.
func prepare(suites ...suite) step {
	var needs, builds, lines []string
	for _, s := range suites {
		needs = append(needs, s.Needs.list()...)
		builds = append(builds, s.Builds.list()...)
	}
	if len(needs) > 0 {
		lines = append(lines, ".ci/deps "+strings.Join(sortedSet(needs), " "))
	}
	if len(builds) > 0 {
		lines = append(lines, "make "+strings.Join(sortedSet(builds), " "))
	}
	return shellStep("prepare", lines...)
}

func sortedSet(list []string) []string { return slices.Compact(slices.Sorted(slices.Values(list))) }

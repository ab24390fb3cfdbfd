package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// chooseFromEnvironment returns the names of the candidates that SHARD, SINCE and SKIP leave. SUITES replaces the candidates.
func chooseFromEnvironment(t *table, candidates []suite) ([]string, error) {
	candidates, err := ofShards(candidates, os.Getenv("SHARD"))
	if err != nil {
		return nil, err
	}
	named := strings.Fields(os.Getenv("SUITES"))
	if len(named) > 0 {
		candidates = nil
		for _, name := range named {
			s, found := t.find(name)
			if !found { // a target of the Makefile, or a suite with further variables
				s = suite{Name: name, About: "..."}
			}
			candidates = append(candidates, s)
		}
	}
	if since := os.Getenv("SINCE"); since != "" {
		c, err := changeSince(t, since)
		if err != nil {
			return nil, err
		}
		candidates = slices.DeleteFunc(candidates, func(s suite) bool { return !c.canAffect(s) })
	}
	var names []string
	for _, s := range withoutSkipped(candidates, strings.Fields(os.Getenv("SKIP"))) {
		names = append(names, s.Name)
	}
	if len(named) > 0 {
		return names, nil
	}
	return t.withoutRepetition(names), nil
}

// ofShards returns the suites of the shards in a list such as "1 2" or "3/4". An empty list means all shards.
func ofShards(suites []suite, list string) ([]suite, error) {
	var wanted []int
	for word := range strings.FieldsSeq(list) {
		shard, err := strconv.Atoi(strings.TrimSuffix(word, "/"+strconv.Itoa(shards)))
		if err != nil || shard < 1 || shard > shards {
			return nil, fmt.Errorf("SHARD=%s: the shards are 1 to %d", list, shards)
		}
		wanted = append(wanted, shard)
	}
	return slices.DeleteFunc(suites, func(s suite) bool { return wanted != nil && !slices.Contains(wanted, s.Shard) }), nil
}

// withoutSkipped removes the suites that match a pattern of make, such as demo-%.
// A suite stands for all its variants, and "ci" for the suites of CI.
func withoutSkipped(suites []suite, patterns []string) []suite {
	kept := slices.Clone(suites)
	for _, pattern := range patterns {
		skipped := func(s suite) bool {
			base, _ := splitName(s.Name)
			glob := strings.ReplaceAll(pattern, "%", "*")
			matchesName, _ := path.Match(glob, s.Name) // a malformed pattern matches nothing, and gets the warning
			matchesBase, _ := path.Match(glob, base)
			return matchesName || matchesBase || (pattern == "ci" && s.inCI())
		}
		if !slices.ContainsFunc(suites, skipped) {
			fmt.Fprintf(os.Stderr, "suites: SKIP=%s matches none of these suites\n", pattern)
		}
		kept = slices.DeleteFunc(kept, skipped)
	}
	return kept
}

// runAll runs the chosen suites that have not yet passed on this revision.
func runAll(ctx context.Context, out io.Writer, t *table) error {
	return runRecorded(ctx, out, t, t.testAll(), os.Getenv("LOGS"))
}

// runTiming measures again at every call, so each call gets a new directory for its results.
func runTiming(ctx context.Context, out io.Writer, t *table) error {
	parent := cmp.Or(os.Getenv("LOGS"), os.TempDir())
	if err := os.MkdirAll(parent, 0o755); err != nil {
		return err
	}
	logs, err := os.MkdirTemp(parent, "planetmesh-timing.")
	if err != nil {
		return err
	}
	return runRecorded(ctx, out, t, t.where(func(s suite) bool { return s.Timed }), logs)
}

// runRecorded runs suites one after another, and goes on after a failure. Without a directory, the logs go to the cache.
func runRecorded(ctx context.Context, out io.Writer, t *table, candidates []suite, logs string) error {
	if flags, _, _ := strings.Cut(os.Getenv("MAKEFLAGS"), " "); !strings.HasPrefix(flags, "-") && strings.Contains(flags, "i") {
		return errors.New("with make -i, a suite that fails would count as passed; leave out -i")
	}
	names, err := chooseFromEnvironment(t, candidates)
	switch {
	case err != nil:
		return err
	case len(names) == 0 && os.Getenv("SINCE") != "":
		fmt.Fprintf(out, "suites: the change since %s affects none of these suites\n", os.Getenv("SINCE"))
		return nil
	case len(names) == 0:
		return errors.New("SUITES and SKIP leave nothing to run; make suites lists the suites")
	}
	h, err := openHistory(t, logs)
	if err != nil {
		return err
	}
	fmt.Fprintf(out, "revision %s, logs in %s\n", h.revision, h.logs)

	// Suites that write results into docs/ get a copy.
	docs := filepath.Join(h.logs, "docs")
	if _, err := os.Stat(docs); err != nil {
		if err := os.CopyFS(docs, os.DirFS("docs")); err != nil {
			return err
		}
	}
	var steps []step
	for _, name := range names {
		s := step{name: name, valid: h.checkUnchanged}
		s.args = append([]string{"make"}, strings.Split(name, ",")...)
		s.args = append(s.args, "DOCS="+docs, "INTEROP_LOG=", "KUBE_FAULTS=", "LOGS="+filepath.Join(h.logs, name))
		if row, _ := t.find(name); row.Timed {
			s.args = append(s.args, "PLANETMESH_TIMING=1")
		}
		steps = append(steps, s)
	}
	results, err := runInOrder(ctx, steps, func(ctx context.Context, i int, s step) (result, error) {
		if last := h.last(s.name); last.outcome == passed || ctx.Err() != nil {
			return last, nil
		}
		fmt.Fprintf(out, "[%d/%d] %s\n", i+1, len(steps), s.name)
		r, err := h.run(ctx, s)
		if r.outcome == failed {
			printEndOfLog(out, s.logFile(h.logs))
		}
		return r, err
	})
	if err != nil {
		return err
	}
	return report(out, results)
}

func printEndOfLog(out io.Writer, file string) {
	const count = 20
	log, err := os.ReadFile(file)
	if err != nil {
		fmt.Fprintln(out, "the suite failed, and its log cannot be read:", err)
		return
	}
	fmt.Fprintf(out, "the suite failed; the end of %s:\n", file)
	lines := slices.Collect(strings.Lines(string(log)))
	for _, line := range lines[max(0, len(lines)-count):] {
		fmt.Fprint(out, "    ", line)
	}
}

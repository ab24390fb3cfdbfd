package main

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"
)

// A history has the results of make test-all for one revision. It is the file results.tsv beside the logs.
type history struct {
	logs     string // an absolute path
	settings []string
	revision string
	results  []result
}

func openHistory(t *table, logs string) (h *history, err error) {
	h = &history{settings: settings(t)}
	if logs != "" {
		if h.logs, err = filepath.Abs(logs); err != nil {
			return nil, err
		}
	}
	if h.revision, err = h.currentRevision(); err != nil {
		return nil, fmt.Errorf("results are recorded by commit, so the directory must be a git clone: %w", err)
	}
	if logs == "" {
		h.logs = filepath.Join(os.Getenv("PLANETMESH_CACHE"), "test-all", h.revision)
	}
	text, err := os.ReadFile(h.file())
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	for line := range strings.Lines(string(text)) {
		fields := strings.Split(line, "\t") // revision, suite, outcome, duration, time
		if len(fields) == 5 && fields[0] == h.revision {
			took, _ := time.ParseDuration(fields[3]) // only for the table
			h.results = append(h.results, result{name: fields[1], outcome: outcome(fields[2]), took: took})
		}
	}
	return h, os.MkdirAll(h.logs, 0o755)
}

func (h *history) file() string { return filepath.Join(h.logs, "results.tsv") }

// settings returns the variables that a result depends on: those of make's command line, those that the table reads,
// and those that the laboratories read. The variables that only choose suites are no settings.
func settings(t *table) []string {
	names := []string{"DATAPATH", "FUZZPART", "GOFLAGS", "KUBE_BIN_DIR", "TESTFLAGS"}
	collect := func(pattern, text string) {
		for _, match := range regexp.MustCompile(pattern).FindAllStringSubmatch(text, -1) {
			names = append(names, match[1])
		}
	}
	collect(`(?:^| )(\w+):?=`, os.Getenv("MAKEFLAGS"))
	for _, s := range t.Suites {
		collect(`\$\{([A-Z0-9_]+):?[-+]`, s.Run)
	}
	var list []string
	for _, name := range sortedSet(names) {
		chooses := slices.Contains([]string{"LOGS", "SHARD", "SINCE", "SKIP", "SUITES"}, name)
		if value := os.Getenv(name); value != "" && !chooses {
			list = append(list, name+"="+value)
		}
	}
	return list
}

// currentRevision returns the commit, with a hash of the settings and of the uncommitted changes.
func (h *history) currentRevision() (string, error) {
	commit, err := resolveCommit("HEAD")
	if err != nil {
		return "", err
	}
	diff, err := git("diff", "--no-ext-diff", "--binary", "HEAD")
	if err != nil {
		return "", err
	}
	untracked, err := untrackedFiles()
	if err != nil {
		return "", err
	}
	hash := sha256.New()
	fmt.Fprintf(hash, "%q\n%q\n", h.settings, diff)
	for _, file := range untracked {
		if absolute, _ := filepath.Abs(file); h.logs != "" && strings.HasPrefix(absolute, h.logs+"/") {
			continue
		}
		content, err := os.ReadFile(file) // the error of a dangling link is a content too
		fmt.Fprintf(hash, "%q %x %v\n", file, sha256.Sum256(content), err)
	}
	return fmt.Sprintf("%.12s-%.4x", commit, hash.Sum(nil)), nil
}

// checkUnchanged fails a suite during which the tree has changed, because its result would belong to no revision.
func (h *history) checkUnchanged() error {
	revision, err := h.currentRevision()
	if err != nil || revision == h.revision {
		return err
	}
	status, err := git("status", "--short")
	changed := fmt.Errorf("the tree is no longer revision %s; run test-all in a clone that nothing else changes\n%s", h.revision, status)
	return errors.Join(changed, err)
}

func (h *history) failures(name string) (count int) {
	for _, r := range h.results {
		if r.name == name && r.outcome == failed {
			count++
		}
	}
	return count
}

func (h *history) failureNote(name string) string {
	if count := h.failures(name); count > 0 {
		return fmt.Sprintf("  earlier failures: %d", count)
	}
	return ""
}

// last returns the row of a suite that does not run now. The outcome is passed if the suite's last run has passed.
func (h *history) last(name string) result {
	row := result{name: name, outcome: notRun, note: h.failureNote(name)}
	for _, r := range slices.Backward(h.results) {
		if r.name != name {
			continue
		}
		if r.outcome == passed {
			row = result{name: name, outcome: passed, took: r.took, note: "  in an earlier run" + row.note}
		}
		break
	}
	return row
}

// run runs a step, and records its result. The log of each failure is kept.
func (h *history) run(ctx context.Context, s step) (result, error) {
	r, err := s.run(ctx, h.logs)
	if err != nil {
		return r, err
	}
	r.note = h.failureNote(s.name)
	h.results = append(h.results, r)
	if r.outcome == failed {
		log, err := os.ReadFile(s.logFile(h.logs))
		if err != nil {
			return r, err
		}
		kept := fmt.Sprintf("%s.failure-%d.log", strings.TrimSuffix(s.logFile(h.logs), ".log"), h.failures(s.name))
		if err := os.WriteFile(kept, log, 0o644); err != nil {
			return r, err
		}
	}
	file, err := os.OpenFile(h.file(), os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o644)
	if err != nil {
		return r, err
	}
	_, err = fmt.Fprintf(file, "%s\t%s\t%s\t%s\t%s\n", h.revision, r.name, r.outcome, minutes(r.took), time.Now().UTC().Format(time.RFC3339))
	return r, errors.Join(err, file.Close())
}

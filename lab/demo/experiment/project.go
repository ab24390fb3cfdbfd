//go:build linux

package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"sync"

	"github.com/planetmesh/planetmesh/lab/demo/harness"
)

const script = "echo answer,$(cat answer.txt) >> /outputs/metrics.csv\n"

// trigger runs a function when a text is first written.
type trigger struct {
	text string
	once func()
}

func (t trigger) Write(b []byte) (int, error) {
	if bytes.Contains(b, []byte(t.text)) {
		t.once()
	}
	return len(b), nil
}

// project makes an experiment of a script and a data file, and edits the script during the sweep. A reviewer, who has
// none of these files, then replays the archive.
func (u user) project(ctx context.Context) error {
	u.dir = u.home + "/project"
	err := errors.Join(u.mkdir(u.dir), os.WriteFile(u.dir+"/node.sh", []byte(script), 0o644),
		os.WriteFile(u.dir+"/answer.txt", []byte("42"), 0o644))
	if err != nil {
		return err
	}
	if err := u.command(ctx, "new", "own", "--pods", "2", "--", "sh", "node.sh").Run(); err != nil {
		return err
	}
	edited := errors.New("the sweep had no second run")
	author := u
	author.out = io.MultiWriter(u.out, trigger{"run 2/3", sync.OnceFunc(func() {
		fmt.Fprintln(u.out, "(the author saves another node.sh)")
		edited = os.WriteFile(u.dir+"/node.sh", []byte("echo answer,500 >> /outputs/metrics.csv\n"), 0o644)
	})})
	original, err := author.run(ctx, "own.yaml", "--set", "pods=2,3,4")
	if err := errors.Join(err, edited); err != nil {
		return err
	}
	reviewer := user{program: u.program, home: u.home + "/reviewer", dir: u.home + "/reviewer", id: u.id - 1, out: u.out}
	err = errors.Join(
		reviewer.mkdir(reviewer.home), reviewer.mkdir(reviewer.home+"/tmp"), os.Chmod(u.home, 0o711),
		os.Rename(filepath.Join(u.dir, original.Archive), reviewer.home+"/own.tar.gz"), os.RemoveAll(u.dir),
	)
	if err != nil {
		return err
	}
	replay, err := reviewer.run(ctx, "own.tar.gz", "--tolerance", "0", "--runs", "2")
	if err != nil {
		return err
	}
	answers := fmt.Sprint("author ", original.means("answer"), ", reviewer ", replay.means("answer"))
	fmt.Fprintln(u.out, "\nthe answers:", answers)
	return harness.Expect(answers, "author [42 42 42], reviewer [42 42 42]")
}

func (s summary) means(metric string) (all []float64) {
	for _, r := range s.Results {
		if r.Metric == metric {
			all = append(all, r.Mean)
		}
	}
	return all
}

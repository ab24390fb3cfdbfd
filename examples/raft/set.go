package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"

	"github.com/hashicorp/raft"
)

// set is the replicated state, which prints each new line. raft calls its methods one at a time.
type set struct {
	lines map[string]bool
	out   io.Writer
}

func newSet(out io.Writer) *set { return &set{make(map[string]bool), out} }

func (s *set) add(line string) {
	if !s.lines[line] {
		s.lines[line] = true
		fmt.Fprintln(s.out, "added:", line)
	}
}

func (s *set) Apply(entry *raft.Log) any {
	s.add(string(entry.Data))
	return nil
}

func (s *set) Snapshot() (raft.FSMSnapshot, error) {
	b, err := json.Marshal(s.lines)
	return snapshot(b), err
}

func (s *set) Restore(r io.ReadCloser) error {
	var lines map[string]bool
	err := json.NewDecoder(r).Decode(&lines)
	for line := range lines { // a set only grows, so the snapshot has all earlier lines
		s.add(line)
	}
	return err
}

type snapshot []byte

func (b snapshot) Persist(sink raft.SnapshotSink) error {
	if _, err := sink.Write(b); err != nil {
		return errors.Join(err, sink.Cancel())
	}
	return sink.Close()
}

func (snapshot) Release() {}

package runner

import (
	"errors"
	"io"

	"github.com/planetmesh/planetmesh/testbed/plugin/backend"
	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
)

// captureFile is the name of a packet capture in the directory of its pod.
const captureFile = "capture.pcap"

// startCaptures starts the captures of spec.captures that do not run yet. Only the local back end can capture packets.
// The captures start before the pods learn their peers, and so before their programs run.
func (w *watcher) startCaptures() error {
	inspector, ok := w.objects.(backend.Inspector)
	for _, m := range w.current {
		wanted := w.run.CaptureOf(m.identity)
		if !ok || wanted == nil || w.captures[m] != nil {
			continue
		}
		// The capture does not use m.files: it has its own size limit, and is written by another goroutine than the stream.
		files, err := w.files.Pod(m.name)
		if err != nil {
			return err
		}
		from, to := io.Pipe()
		started, err := inspector.Capture(m.podName, wanted.SnapLength, to)
		if err != nil {
			return err
		}
		written := make(chan error, 1)
		w.background.Go(func() {
			err := files.Create(captureFile, from)
			from.CloseWithError(err)
			written <- err
		})
		w.captures[m] = func() {
			_, missed, err := started.Stop()
			if err := errors.Join(err, to.Close(), <-written); err != nil {
				w.record.AddFinding(manifest.Data, "pod %s: %s is incomplete: %v", m.name, captureFile, err)
			} else if missed > 0 {
				w.record.Note("pod %s: %s lacks %d packets, which came too fast; set a smaller snapLength", m.name, captureFile, missed)
			}
		}
	}
	return nil
}

// stopCaptures ends all captures, and notes in the record which captures are incomplete.
func (w *watcher) stopCaptures() {
	for _, m := range w.members {
		if stop := w.captures[m]; stop != nil {
			stop()
		}
	}
}

package runner

import (
	"errors"
	"io"

	"github.com/planetmesh/planetmesh/internal/testbed/plugin/backend"
	"github.com/planetmesh/planetmesh/internal/testbed/plugin/manifest"
)

// captureFile is in the directory of a pod.
const captureFile = "capture.pcap"

// startCaptures starts the captures of spec.captures, before the pods learn their peers and so before their programs run.
func (w *watcher) startCaptures() error {
	inspector, ok := w.objects.(backend.Inspector)
	for _, m := range w.current {
		wanted := w.run.CaptureOf(m.place)
		if !ok || wanted == nil || w.captures[m] != nil {
			continue
		}
		files, err := w.files.Pod(m.name) // with a limit of its own, and for another goroutine than the stream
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
				w.record.Find(manifest.Data, "pod %s: %s is incomplete: %v", m.name, captureFile, err)
			} else if missed > 0 {
				w.record.Note("pod %s: %s lacks %d packets, which came too fast; set a smaller snapLength", m.name, captureFile, missed)
			}
		}
	}
	return nil
}

func (w *watcher) stopCaptures() {
	for _, m := range w.members {
		if stop := w.captures[m]; stop != nil {
			stop()
		}
	}
}

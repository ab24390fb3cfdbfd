package runner

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
)

const (
	maxCrashes = 3 // crashes that are printed before the timeline; the limit is twice as high once the timeline has started
	crashLines = 5 // lines of the log that are printed for a crash
	logTimeout = 10 * time.Second
)

// crash identifies the first crash of a container before the timeline, or on the timeline.
type crash struct {
	pod, container string
	onTimeline     bool
}

// reportCrashes prints the unplanned exits of a pod's containers. It returns an error for a crash loop on the timeline,
// after which the run could only become invalid or reach its timeout.
func (w *watcher) reportCrashes(ctx context.Context, m *member) error {
	onTimeline := !w.start.IsZero()
	limit := maxCrashes
	if onTimeline {
		limit *= 2
	}
	for i, s := range slices.Concat(m.pod.Status.InitContainerStatuses, m.pod.Status.ContainerStatuses) {
		exit := cmp.Or(s.State.Terminated, s.LastState.Terminated)
		isInitContainer := i < len(m.pod.Status.InitContainerStatuses)
		mayExit := m.workload.Finishes || isInitContainer
		// exits counts the container's exits. Once the timeline has started, it leaves out the restarts from before that start.
		exits := s.RestartCount - m.earlyRestarts[s.Name]
		if s.State.Terminated != nil || s.State.Waiting != nil { // the last exit has not led to a restart yet
			exits++
		}
		if exit == nil || exits == 0 {
			continue
		}
		if exit.ExitCode == 0 && mayExit {
			continue
		}
		what := fmt.Sprintf("container %s exited with code %d (%s)", s.Name, exit.ExitCode, exit.Reason)
		if c := (crash{m.podName, s.Name, onTimeline}); !w.crashes[c] && len(w.crashes) < limit {
			w.crashes[c] = true
			w.background.Go(func() { w.printCrash(ctx, c, what) })
		}
		crashLoopEndsRun := w.Experiment.CrashLoopEndsRun && !w.Experiment.Accepts(manifest.Exit)
		if exits > 1 && onTimeline && crashLoopEndsRun {
			return fmt.Errorf("%s again after its restart", what)
		}
	}
	return nil
}

// printCrash prints the warning what, and the last crashLines lines of the container's log.
func (w *watcher) printCrash(ctx context.Context, c crash, what string) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), logTimeout) // the crash may end the run
	defer cancel()
	var last []string
	read := func(log io.Reader) error {
		for r := bufio.NewReader(log); ; {
			line, _, err := r.ReadLine()
			if errors.Is(err, io.EOF) {
				return nil
			} else if err != nil {
				return err
			}
			last = append(last[max(0, len(last)-crashLines+1):], fmt.Sprintf("    | %.200s\n", cli.Plain(string(line))))
		}
	}
	// The crash is in the current log until the container is restarted, and then in the previous log.
	// The restart may happen at any moment, so the previous log is tried both before and after the current log.
	for _, previous := range []bool{true, false, true} {
		if len(last) == 0 {
			_ = w.objects.Log(ctx, c.pod, c.container, previous, read) // the results have the whole log
		}
	}
	fmt.Fprintf(w.Progress, "  warning: %s\n%s", cli.Plain("pod "+c.pod+": "+what), strings.Join(last, ""))
}

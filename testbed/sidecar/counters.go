package sidecar

import (
	"fmt"
	"path/filepath"
	"strings"
	"time"
)

// journalCounters journals how long the program has waited for a CPU since the last call, and how often it was throttled or
// hit by the OOM killer. It writes no entry if there is nothing to report.
func (s *supervisor) journalCounters() {
	e := Entry{Time: time.Now()}
	s.cpu.sample(s.readThreads())
	if s.cpu.waited >= minCPUWait {
		e.CPUWait = s.cpu.waited
		e.CPUTime = s.cpu.ran
		e.Period = e.Time.Sub(s.countedAt)
	}
	s.cpu.threadTimes = threadTimes{} // the totals of the next period start at zero
	s.countedAt = e.Time
	if now, known := readCounters(string(s.volumes)); known {
		e.Throttled = now.throttled - s.counters.throttled
		e.OOMKills = now.oomKills - s.counters.oomKills
		s.counters = now
	}
	if e.CPUWait > 0 || e.Throttled > 0 || e.OOMKills > 0 {
		s.note(e)
	}
}

// counters has the totals of the container's cgroup: the CFS periods with throttling, and the OOM kills.
type counters struct{ throttled, oomKills int }

// readCounters reads the container's own cgroup, of version 2 or 1 (Linux: admin-guide/cgroup-v2.rst,
// scheduler/sched-bwc.rst and admin-guide/cgroup-v1/memory.rst). known reports whether it has found the counter of throttling.
func readCounters(root string) (c counters, known bool) {
	for _, name := range []string{"cpu.stat", "memory.events", "cpu/cpu.stat", "memory/memory.oom_control"} {
		text := readPolled(filepath.Join(root, "sys/fs/cgroup", name)) // the files of the other version do not exist
		for line := range strings.Lines(string(text)) {
			if _, err := fmt.Sscanf(line, "nr_throttled %d", &c.throttled); err == nil {
				known = true
			}
			_, _ = fmt.Sscanf(line, "oom_kill %d", &c.oomKills) // fails for all other lines
		}
	}
	return c, known
}

package sidecar

import (
	"fmt"
	"os"
	"time"
)

// minCPUWait is the least waiting time that is worth an entry of the journal.
const minCPUWait = 20 * time.Millisecond

// threadTimes says how long a thread has run on a CPU, and how long it has waited on a run queue. These are the first two
// fields of the thread's schedstat (Linux: scheduler/sched-stats.rst).
type threadTimes struct{ ran, waited time.Duration }

// waitMeter measures how long the supervised program waits on a run queue, which shows that the node has too few CPUs for
// the experiment. It reads the threads of the container's processes from /proc, and so needs no cgroup.
type waitMeter struct {
	threads     map[string]threadTimes // the times of each thread at the last sample, by thread ID
	threadTimes                        // the totals since the caller has last reset them
	// active says that the last sample found a new thread or a notable wait. The caller then takes samples more often,
	// because the times of a thread are lost when the thread ends.
	active bool
}

// sample adds the CPU time and the waiting time since the last sample. The waiting time is the mean over all threads,
// weighted by their CPU time. So a helper thread that waits for the program's own worker adds little.
func (m *waitMeter) sample(threads map[string]threadTimes) {
	var weighted, weights float64 // the sums of CPU time × waiting time, and of CPU time
	m.active = false
	for id, now := range threads {
		last, known := m.threads[id]
		ran := float64(max(0, now.ran-last.ran))
		weighted += ran * float64(max(0, now.waited-last.waited))
		weights += ran
		m.ran += time.Duration(ran)
		m.active = m.active || !known
	}
	m.threads = threads
	if weights > 0 {
		waited := time.Duration(weighted / weights)
		m.waited += waited
		m.active = m.active || waited >= minCPUWait
	}
}

// readThreads returns the times of all threads of the program, by thread ID. It covers the processes that signalAll signals.
// A process that ends during the scan is left out.
func (s *supervisor) readThreads() map[string]threadTimes {
	threads := map[string]threadTimes{}
	for _, p := range s.processes() {
		tasks := p.path("task/")
		for _, id := range listDirectory(tasks) {
			if times, ok := readSchedstat(tasks + id); ok {
				threads[id] = times
			}
		}
	}
	return threads
}

// listDirectory returns the names in a directory, unsorted. It ignores errors, because a process may end at any time.
func listDirectory(name string) []string {
	dir, err := os.Open(name)
	if err != nil {
		return nil
	}
	defer dir.Close()
	names, _ := dir.Readdirnames(0)
	return names
}

// readSchedstat reads the times of the thread with this directory in /proc, and reports whether it could.
func readSchedstat(dir string) (t threadTimes, ok bool) {
	_, err := fmt.Sscan(string(readPolled(dir+"/schedstat")), &t.ran, &t.waited)
	return t, err == nil
}

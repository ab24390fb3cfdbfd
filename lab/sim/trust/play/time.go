package play

import (
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/lab/sim/trust/schedule"
)

// A minute of five idle gateways costs about 60 ms of CPU time, so most time is skipped.
const (
	// hop is a skip that QUIC connections survive. Two of them include every gateway's upkeep.
	hop = 31 * time.Second
	// burst is how long the gateways run after a skip: until all timers that it has passed have fired.
	burst = 3 * time.Second
	// stride is the longest skip of a running mesh: no certificate that was not due before expires in it.
	stride = 13 * schedule.Day
)

// skip lets d pass as if all processes had been stopped, and then runs them for a burst.
func (w *world) skip(d time.Duration) {
	if d > hop {
		for _, m := range w.all(func(m *machine) bool { return m.ephemeral && m.runs() }) {
			w.crash(m) // its certificate lasts minutes
			m.destroyed = true
		}
	}
	synctest.Wait()
	skipTime(int64(d), func(left int64) int64 {
		const exact = int64(time.Second)
		return min(left, exact) + max(min(left, int64(time.Minute))-exact, 0)/32
	})
	w.run(burst)
}

func (w *world) run(d time.Duration) {
	time.Sleep(d) // virtual
	w.observe()
}

// converge lets time pass until the mesh keeps all promises, and reports a violation if it does not within two
// days. upkeep makes it wait for a round of the gateways' periodic work in any case.
func (w *world) converge(upkeep bool) {
	w.run(2 * time.Second)
	if upkeep && len(w.all((*machine).issues)) > 1 {
		w.skip(hop)
		w.skip(hop)
	}
	w.await()
}

func (w *world) await() {
	pending := w.oracle.Pending(time.Now())
	for try := 0; pending != nil && w.oracle.Violation() == nil; try++ {
		switch {
		case try < 12:
			w.skip(hop)
		case try == 24 || try == 48:
			w.skip(schedule.Day)
		case try < 72:
			w.run(10 * time.Second)
		default:
			w.oracle.Fail(pending)
		}
		if pending = w.oracle.Pending(time.Now()); pending == nil {
			w.run(time.Second)
			pending = w.oracle.Pending(time.Now())
		}
	}
	w.oracle.Converged(time.Now())
}

// wait lets the running gateways live through d.
func (w *world) wait(d time.Duration) {
	for end := time.Now().Add(d); time.Now().Before(end) && w.oracle.Violation() == nil; {
		if d < time.Hour {
			w.skip(hop)
			_ = w.oracle.Pending(time.Now()) // only to observe: the mesh need not have converged yet
			continue
		}
		w.skip(min(time.Until(end), stride))
		w.await()
	}
	w.await()
}

// pause stops all gateways for d, and starts them in random order, seconds or days apart.
func (w *world) pause(d time.Duration) {
	running := w.all((*machine).runs)
	for _, m := range running {
		w.stop(m)
		m.destroyed = m.ephemeral
	}
	w.stopPartner()
	w.skip(d)
	w.startPartner()
	w.random.Shuffle(len(running), func(i, j int) { running[i], running[j] = running[j], running[i] })
	for _, m := range running {
		if m.destroyed {
			continue
		}
		_ = w.start(m) // the oracle judges the error
		if w.random.IntN(8) == 0 {
			w.skip(2 * schedule.Day)
		}
		w.run(time.Duration(w.random.Int64N(int64(2 * time.Second))))
	}
}

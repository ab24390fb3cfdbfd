package netstack

import (
	"time"

	"gvisor.dev/gvisor/pkg/tcpip/stack"

	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

// stepper lets gVisor's TCP run in a testing/synctest bubble.
//
// The goroutines that process TCP segments wait in runtime.gopark (pkg/sleep). That does not count as
// durably blocked, so virtual time would stand still. While the stack is paused they wait on a channel, which
// does count. The stepper therefore keeps the stack paused, and resumes it until the queued segments are processed.
//
// A nil stepper does nothing.
type stepper struct {
	due     loop.Trigger  // fired by step
	stopped chan struct{} // closed by stop
	done    chan struct{} // closed when run has returned
}

// inBubble reports whether the caller runs in a testing/synctest bubble. There, time.Now has no monotonic reading
// (time_runtimeNow in runtime/time.go), so Round(0) has nothing to strip.
func inBubble() bool {
	now := time.Now()
	return now == now.Round(0)
}

// startStepper returns nil outside of a bubble.
func startStepper(gvisor *stack.Stack) *stepper {
	if !inBubble() {
		return nil
	}
	p := &stepper{due: loop.NewTrigger(), stopped: make(chan struct{}), done: make(chan struct{})}
	go p.run(gvisor) // ends in stop
	return p
}

// run resumes the stack briefly after each trigger, and again after pauses of 1 µs, 1 ms and 1 s. The repetitions are
// needed because gVisor queues a segment later if the program holds the socket's lock when the segment arrives.
func (p *stepper) run(gvisor *stack.Stack) {
	defer close(p.done)
	for pause := time.Duration(0); !isDone(p.stopped); {
		gvisor.Pause()
		var again <-chan time.Time
		if pause > 0 && pause <= time.Second { // Before the first trigger and after the last repetition, only a trigger resumes.
			again = time.After(pause)
		}
		select {
		case <-p.due:
			pause = time.Microsecond
		case <-again:
			pause *= 1000
		case <-p.stopped:
		}
		gvisor.Resume()
	}
}

// step is called after packets were given to the stack.
func (p *stepper) step() {
	if p != nil {
		p.due.Fire()
	}
}

// stop ends the stepper, and leaves the stack running.
func (p *stepper) stop() {
	if p != nil {
		close(p.stopped)
		<-p.done
	}
}

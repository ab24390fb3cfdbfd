package sidecar

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"
)

// supervisor is the first process of a user's container. It runs the container's program, carries out the orders of
// the timeline, and records what only the container can see: its output, its exit and the counters of its cgroup.
// An exit that no order caused ends the container, as it would without a supervisor.
//
// An order can therefore kill and restart the program while the container keeps running. When the run ends, the supervisor
// stops the program as the kubelet would.
type supervisor struct {
	volumes
	container    string        // the name of the container
	command      []string      // the program and its arguments
	grace        time.Duration // the time between SIGTERM and SIGKILL
	awaitControl bool          // the first start waits for a Control, because that Control may postpone the start (Held)
	finishes     bool          // the kubelet does not restart the container after a successful exit

	preStop struct { // the container's hook, as in its spec
		Exec    struct{ Command []string }
		Sleep   struct{ Seconds int }
		HTTPGet json.RawMessage
	}

	ordersApplied   int  // how many of Control.Orders have been carried out
	hookPID         int  // the PID of the preStop hook while it runs, or 0
	containerEnding bool // the kubelet has sent SIGTERM
	runEnding       bool // the runner has ordered the stop
	programStopping bool // the program has got a signal that ends it, so failures of its background processes are expected
	warned          bool // the journal already has an entry about a background process that has failed
	signals         chan os.Signal
	pid             int         // the PID and process group of the program; 0: the program is down
	counters        counters    // the cgroup's totals at the last call of journalCounters
	cpu             waitMeter   // how long the program waits for a CPU
	countedAt       time.Time   // when journalCounters last ran
	paused          bool        // an order has stopped the program's processes
	awakeAt         time.Time   // when the supervisor last looked for a stall
	problems        []string    // what warnOnce has journaled
	flushes         atomic.Bool // MetricsFile has last grown by less than a buffer
	growing         sync.Mutex  // guards lastSize
	lastSize        int64       // of MetricsFile

	writers     map[process]*writer
	proven      map[string]bool // the command lines of the programs that have written line by line
	losers      []string        // the programs whose loss of samples the journal has
	surveyedAt  time.Time       // when watchWriters last looked
	descriptors int             // about how many the last look had to read
}

func newSupervise(v volumes) *cobra.Command {
	s := &supervisor{volumes: v, signals: make(chan os.Signal, 32), writers: map[process]*writer{}, proven: map[string]bool{}}
	var preStop string
	cmd := &cobra.Command{
		Use:   "supervise CONTAINER -- PROGRAM...",
		Short: "In a pod: run the program of a container, record it, and apply the events of the timeline",
		Args:  cobra.MinimumNArgs(2),
		RunE: func(_ *cobra.Command, args []string) error {
			s.container, s.command = args[0], args[1:]
			if err := json.Unmarshal([]byte(preStop), &s.preStop); err != nil {
				return fmt.Errorf("--pre-stop: %w", err)
			}
			signal.Notify(s.signals, unix.SIGCHLD, unix.SIGALRM, unix.SIGTERM, unix.SIGINT, unix.SIGQUIT, unix.SIGHUP, unix.SIGUSR1, unix.SIGUSR2, unix.SIGWINCH)
			code, err := s.main()
			if err == nil {
				os.Exit(code)
			}
			return err
		},
	}
	cmd.Flags().DurationVar(&s.grace, "grace", 30*time.Second, "time between SIGTERM and SIGKILL")
	cmd.Flags().StringVar(&preStop, "pre-stop", "null", "the container's preStop hook, as `JSON`")
	cmd.Flags().BoolVar(&s.awaitControl, "await", false, "wait for the runner before the first start")
	cmd.Flags().BoolVar(&s.finishes, "finishes", false, "the program is expected to exit")
	return cmd
}

// main supervises the program, completes the journal, and returns the exit code of the container.
// If the end of the run has stopped the program, main returns only when the kubelet stops the container.
func (s *supervisor) main() (code int, err error) {
	lock, err := s.holdLock()
	if err != nil {
		return 0, err
	}
	defer lock.Close()
	flush, err := s.captureOutput()
	if err != nil {
		return 0, err
	}
	var known bool
	s.counters, known = readCounters(string(s.volumes))
	if !known && os.Getenv(UnlimitedVariable) == "" {
		s.note(Entry{Problem: "its CPU throttling is unknown, because it cannot read cpu.stat of its cgroup"})
	}
	if _, ok := readSchedstat("/proc/self"); !ok {
		s.note(Entry{Problem: "its waiting time for a CPU is unknown, because it cannot read /proc/self/schedstat"})
	}
	started, err := s.markStart()
	if err != nil {
		return 0, err
	}
	s.lastSize = s.samplesSize()
	go s.watchWrites()
	s.countedAt = time.Now()
	code, stopped, err := s.supervise()
	err = errors.Join(err, flush())
	s.journalCounters()
	exited := time.Now()
	if stopped || s.finishes { // the program is not expected to run again, so its outputs are final
		if err := s.collectWritten(started); err != nil {
			s.note(Entry{Problem: "its working directory is not collected: " + err.Error()})
		}
		s.shareOutputs()
	}
	if err != nil {
		s.note(Entry{Problem: err.Error()})
	}
	if !stopped {
		s.note(Entry{Time: exited, Exit: &code})
		return code, err
	}
	s.note(Entry{Stopped: &code})
	// The kubelet would restart the program if the container ended now. So the supervisor only releases the lock, which
	// declares its journal complete, and waits for the kubelet's signal.
	err = errors.Join(err, lock.Close())
	for !s.containerEnding {
		s.containerEnding = terminates(<-s.signals)
	}
	return 0, err
}

// supervise starts the program, and carries out each order at its time. It returns the program's exit code when the program
// has exited by itself, or has been stopped at the end of the run. stopped is true in the second case.
func (s *supervisor) supervise() (code int, stopped bool, err error) {
	s.ordersApplied = s.ordersDone()
	begun := false // the first start has been made or skipped
	for {
		c, hasControl := s.control()
		s.noteStall()
		if c.Stop {
			return s.stop(), true, nil
		}
		mayBegin := hasControl || !s.awaitControl
		if !begun && mayBegin {
			begun = true
			if s.startsRunning(c) {
				err = s.start()
			}
		}
		// Sleep until the next look at the Control, or until the next order is due. A due order is carried out at once.
		wait := c.pollInterval()
		if err == nil && s.ordersApplied < len(c.Orders) {
			order := c.Orders[s.ordersApplied]
			wait = min(wait, time.Until(order.At))
			if wait <= 0 {
				s.ordersApplied++
				s.note(Entry{Order: s.ordersApplied})
				err = s.apply(order.Action)
				s.awakeAt = time.Time{} // a restart takes its time
			}
		}
		if err != nil {
			return 1, false, err
		}
		if s.containerEnding && s.pid == 0 { // the kubelet's SIGTERM came while an order ended the program
			return 0, false, nil
		}
		s.watchWriters()
		if time.Since(s.countedAt) >= time.Second {
			s.noteStoppedProcess()
			s.journalCounters()
		} else if s.cpu.active { // sample more often, because the times of a thread are lost when the thread ends
			s.cpu.sample(s.readThreads())
		}
		if code, ended := s.wait(wait); ended {
			return code, false, nil
		}
	}
}

// startsRunning reports whether the program is started together with the container. Before the first order, Held decides.
// After a restart of the container, the program stays down if the last order that was carried out is a kill.
func (s *supervisor) startsRunning(c Control) bool {
	if s.ordersApplied == 0 {
		return !c.Held
	}
	return s.ordersApplied <= len(c.Orders) && c.Orders[s.ordersApplied-1].Action != Kill
}

// ordersDone reads from the journal how many orders earlier instances of the container have carried out.
func (s *supervisor) ordersDone() (done int) {
	text, _ := os.ReadFile(s.runPath(JournalFile)) // install has created it
	for line := range bytes.Lines(text) {
		var e Entry
		if json.Unmarshal(line, &e) == nil && e.Container == s.container {
			done = max(done, e.Order)
		}
	}
	return done
}

// apply carries out the action of an order.
func (s *supervisor) apply(action Action) error {
	s.paused = action == Pause
	switch action {
	case Kill:
		s.kill()
	case Pause:
		s.signalAll(unix.SIGSTOP)
	case Restart:
		s.terminate()
		if !s.killDue() && !s.containerEnding { // either would end the new instance at once
			return s.start()
		}
	case Start:
		s.signalAll(unix.SIGCONT)
		if s.pid == 0 {
			return s.start()
		}
	}
	return nil
}

// start starts the program, and forgets the state of its previous instance.
func (s *supervisor) start() (err error) {
	s.cpu.active = true
	reapAll()
	s.hookPID = 0
	s.programStopping = false
	s.pid, err = s.spawn(s.command)
	return err
}

// reapAll drops the exit codes of the processes that an earlier program has left.
func reapAll() {
	for pid := 1; pid > 0; {
		pid, _ = unix.Wait4(-1, nil, unix.WNOHANG, nil)
	}
}

// spawn starts a command in a new process group. The caller reaps the process with wait4(2).
func (v volumes) spawn(command []string) (pid int, err error) {
	path, err := exec.LookPath(command[0])
	if err == nil || errors.Is(err, exec.ErrDot) { // as in a shell, PATH may lead to the current directory
		attributes := &syscall.ProcAttr{Env: v.environment(), Files: []uintptr{0, 1, 2}, Sys: &syscall.SysProcAttr{Setpgid: true}}
		pid, err = syscall.ForkExec(path, command, attributes)
	}
	if err != nil {
		return 0, fmt.Errorf("start %s: %w", command[0], err)
	}
	return pid, nil
}

// signalAll signals all processes of the program. For process 1 of a PID namespace, these are all other processes of
// the container (kill(2)). In a namespace that is shared with other containers, they are its process group.
func (s *supervisor) signalAll(sig unix.Signal) {
	s.programStopping = s.programStopping || sig == unix.SIGKILL
	if os.Getpid() == 1 {
		_ = unix.Kill(-1, sig) // fails if there is no process
	} else if s.pid != 0 {
		_ = unix.Kill(-s.pid, sig)
	}
}

// terminates reports whether a signal asks a process to end.
func terminates(sig os.Signal) bool {
	return sig == unix.SIGTERM || sig == unix.SIGINT || sig == unix.SIGQUIT
}

// wait forwards signals and reaps processes for the time d. It returns early, with ended set, if the program exits, or if
// the kubelet stops the container while the program is down. code is the program's exit code, or 0 in the second case.
func (s *supervisor) wait(d time.Duration) (code int, ended bool) {
	timeout := after(d)
	for {
		select {
		case <-timeout:
			return 0, false
		case sig := <-s.signals:
			if sig == unix.SIGTERM {
				s.containerEnding = true
			}
			if s.pid == 0 && terminates(sig) {
				return 0, true
			}
			if sig != unix.SIGCHLD && s.pid != 0 { // SIGCHLD concerns only the supervisor, which reaps below
				s.forward(sig.(unix.Signal))
			}
		}
		if code, exited := s.reap(); exited {
			return code, true
		}
	}
}

// reap collects the child processes that have exited. If it finds the program, it stops and returns the program's exit code.
func (s *supervisor) reap() (code int, programExited bool) {
	var status unix.WaitStatus
	for {
		pid, _ := unix.Wait4(-1, &status, unix.WNOHANG, nil) // fails if there is no child
		switch {
		case pid <= 0:
			return 0, false
		case pid == s.hookPID:
			s.hookPID = 0
		case pid == s.pid:
			s.drain()
			s.signalAll(unix.SIGKILL) // as the kernel does when process 1 exits
			s.pid = 0
			return exitCode(status), true
		default:
			s.noteOrphan(exitCode(status))
		}
	}
}

// exitCode returns the code that a shell would report: 128 plus the number of the signal, if a signal ended the process.
func exitCode(status unix.WaitStatus) int {
	if status.Signaled() {
		return 128 + int(status.Signal())
	}
	return status.ExitStatus()
}

// noteOrphan journals the first failure of a process that has outlived its parent, as a daemon does. Only the supervisor
// gets the exit code of such a process, so the failure would otherwise go unnoticed.
//
// An end by SIGTERM or SIGKILL does not count as a failure. The supervisor's own SIGKILL may take effect only after the
// next start of the program, and journalCounters already reports the OOM kills.
func (s *supervisor) noteOrphan(code int) {
	if code == 0 || diedOfSignal(code) || s.programStopping || s.warned {
		return
	}
	s.warned = true
	s.note(Entry{Problem: fmt.Sprintf("a background process ended with exit code %d", code)})
}

// forward sends a signal to the program. After a signal that ends the program, it also resumes the program's processes,
// because a paused process cannot handle the signal.
func (s *supervisor) forward(sig unix.Signal) {
	_ = unix.Kill(s.pid, sig) // the program may have just exited
	if terminates(sig) {
		s.programStopping = true
		s.signalAll(unix.SIGCONT)
	}
}

// terminate ends the program as the kubelet would, and returns its exit code. It runs the preStop hook, then sends SIGTERM,
// and sends SIGKILL after the grace period. A program that is already down counts as killed.
func (s *supervisor) terminate() int {
	if s.pid == 0 {
		return 128 + int(unix.SIGKILL)
	}
	s.programStopping = true
	s.signalAll(unix.SIGCONT) // a paused program could not shut down
	var err error
	if command := s.preStop.Exec.Command; len(command) > 0 {
		s.hookPID, err = s.spawn(command)
	} else if s.preStop.HTTPGet != nil {
		err = errors.New("only exec and sleep are supported")
	}
	if err != nil {
		s.note(Entry{Problem: "its preStop hook did not run: " + err.Error()})
	}
	began := time.Now()
	hookSleep := time.Duration(s.preStop.Sleep.Seconds) * time.Second
	sentTerm := false
	var program []holder
	for !s.killDue() {
		hookIsOver := s.hookPID == 0 && time.Since(began) >= hookSleep
		if hookIsOver && !sentTerm {
			sentTerm = true
			s.interruptWriters()
			program = slices.DeleteFunc(s.holders(), func(h holder) bool { return h.process != process(s.pid) })
			s.forward(unix.SIGTERM)
		}
		if code, ended := s.wait(interval); ended {
			if len(program) > 0 && diedOfSignal(code) {
				s.noteEnd(program[0])
			}
			return code
		}
		if time.Since(began) >= s.grace {
			s.note(Entry{Problem: "it was killed, because it did not exit after SIGTERM within terminationGracePeriodSeconds; its last output may be missing"})
			break
		}
	}
	return s.kill()
}

// killDue reports whether the next order is a kill whose time has come. Such a kill cuts a grace period short.
func (s *supervisor) killDue() bool {
	c, _ := s.control() // without a Control, there are no orders
	if c.Stop || s.ordersApplied >= len(c.Orders) {
		return false
	}
	next := c.Orders[s.ordersApplied]
	return next.Action == Kill && time.Now().After(next.At)
}

// kill sends SIGKILL until the program is down, and returns its exit code.
func (s *supervisor) kill() (code int) {
	for _, h := range s.holders() {
		h.graceful = false
		s.noteEnd(h)
	}
	s.noteUnreadSamples()
	for s.pid != 0 {
		s.signalAll(unix.SIGKILL)
		_ = unix.Kill(s.pid, unix.SIGKILL) // the program may have left its process group
		code, _ = s.wait(interval)
	}
	return code
}

// note journals an entry for this container. If that fails, it prints the error.
func (s *supervisor) note(e Entry) {
	e.Container = s.container
	if err := s.journal(e); err != nil {
		fmt.Fprintln(os.Stderr, "planet-agent:", err)
	}
}

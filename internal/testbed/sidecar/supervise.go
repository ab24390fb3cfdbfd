package sidecar

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"
)

// supervisor is the first process of a user's container. It runs the container's program, carries out the orders of
// the timeline, and records what only the container can see: its output, its exit and the counters of its cgroup.
// An exit that no order caused ends the container, as it would without a supervisor.
type supervisor struct {
	volumes
	container string
	command   []string
	grace     time.Duration
	await     bool // the program may be held, so it needs the first Control
	finishes  bool // the kubelet does not restart the container after a successful exit

	preStop struct { // the container's hook, as in its spec
		Exec    struct{ Command []string }
		Sleep   struct{ Seconds int }
		HTTPGet json.RawMessage
	}

	done     int  // orders
	hook     int  // the process of preStop, while it runs
	ending   bool // the kubelet has sent SIGTERM
	stopping bool // the program has got a signal that ends it, so its background processes may fail
	warned   bool // of a background process that has failed
	signals  chan os.Signal
	pid      int // 0: the program is down
	counters counters
	cpu      waitMeter
	counted  time.Time // when count last ran
}

func newSupervise(v volumes) *cobra.Command {
	s := &supervisor{volumes: v, signals: make(chan os.Signal, 32)}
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
	cmd.Flags().BoolVar(&s.await, "await", false, "wait for the runner before the first start")
	cmd.Flags().BoolVar(&s.finishes, "finishes", false, "the program is expected to exit")
	return cmd
}

// main returns the exit code of the container.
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
	s.counted = time.Now()
	code, stopped, err := s.supervise()
	err = errors.Join(err, flush())
	if s.count(); stopped || s.finishes {
		s.shareOutputs()
	}
	if err != nil {
		s.note(Entry{Problem: err.Error()})
	}
	if !stopped {
		s.note(Entry{Exit: &code})
		return code, err
	}
	s.note(Entry{Stopped: &code})
	// The kubelet would restart the program if the container ended now.
	err = errors.Join(err, lock.Close())
	for !s.ending {
		s.ending = terminates(<-s.signals)
	}
	return 0, err
}

// supervise returns when the program has exited by itself, or has been stopped at the end of the run.
func (s *supervisor) supervise() (code int, stopped bool, err error) {
	s.done = s.ordersDone()
	for begun := false; ; {
		c, ok := s.control()
		if c.Stop {
			return s.terminate(), true, nil
		}
		if !begun && (ok || !s.await) {
			// After a restart of the container, the program is down if the last order left it so.
			if begun = true; s.done == 0 && !c.Held || s.done > 0 && s.done <= len(c.Orders) && c.Orders[s.done-1].Action != Kill {
				err = s.start()
			}
		}
		wait := c.pollInterval()
		if err == nil && s.done < len(c.Orders) {
			if wait = min(wait, time.Until(c.Orders[s.done].At)); wait <= 0 {
				s.done++
				s.note(Entry{Order: s.done})
				err = s.apply(c.Orders[s.done-1].Action)
			}
		}
		if err != nil {
			return 1, false, err
		}
		if s.ending && s.pid == 0 { // the signal came while an order ended the program
			return 0, false, nil
		}
		if time.Since(s.counted) >= time.Second {
			s.count()
		} else if s.cpu.active {
			s.cpu.sample(s.readThreads())
		}
		if code, ended := s.wait(wait); ended {
			return code, false, nil
		}
	}
}

// ordersDone returns how many orders earlier instances of the container have carried out.
func (s *supervisor) ordersDone() (done int) {
	text, _ := os.ReadFile(s.run(JournalFile)) // install has created it
	for line := range bytes.Lines(text) {
		if e := (Entry{}); json.Unmarshal(line, &e) == nil && e.Container == s.container {
			done = max(done, e.Order)
		}
	}
	return done
}

func (s *supervisor) apply(action Action) error {
	switch action {
	case Kill:
		s.kill()
	case Pause:
		s.signalAll(unix.SIGSTOP)
	case Restart:
		if s.terminate(); !s.killDue() && !s.ending {
			return s.start()
		}
	case Start:
		if s.signalAll(unix.SIGCONT); s.pid == 0 {
			return s.start()
		}
	}
	return nil
}

func (s *supervisor) start() (err error) {
	s.cpu.active = true
	reapAll()
	s.hook = 0
	s.stopping = false
	s.pid, err = spawn(s.command)
	return err
}

// reapAll drops the exit codes of the processes that an earlier program has left.
func reapAll() {
	for pid := 1; pid > 0; {
		pid, _ = unix.Wait4(-1, nil, unix.WNOHANG, nil)
	}
}

func spawn(command []string) (pid int, err error) {
	path, err := exec.LookPath(command[0])
	if err == nil || errors.Is(err, exec.ErrDot) {
		pid, err = syscall.ForkExec(path, command, &syscall.ProcAttr{Env: os.Environ(), Files: []uintptr{0, 1, 2}, Sys: &syscall.SysProcAttr{Setpgid: true}})
	}
	if err != nil {
		return 0, fmt.Errorf("start %s: %w", command[0], err)
	}
	return pid, nil
}

// signalAll signals all processes of the program. For process 1 of a PID namespace, these are all other processes of
// the container (kill(2)). In a namespace that is shared with other containers, they are its process group.
func (s *supervisor) signalAll(sig unix.Signal) {
	s.stopping = s.stopping || sig == unix.SIGKILL
	if os.Getpid() == 1 {
		_ = unix.Kill(-1, sig) // fails if there is no process
	} else if s.pid != 0 {
		_ = unix.Kill(-s.pid, sig)
	}
}

func terminates(sig os.Signal) bool {
	return sig == unix.SIGTERM || sig == unix.SIGINT || sig == unix.SIGQUIT
}

// wait forwards signals and reaps processes for a time. It ends early if the program exits, or if the kubelet stops the
// container while the program is down.
func (s *supervisor) wait(d time.Duration) (code int, ended bool) {
	for timeout := after(d); ; {
		select {
		case <-timeout:
			return 0, false
		case sig := <-s.signals:
			if s.ending = s.ending || sig == unix.SIGTERM; s.pid == 0 && terminates(sig) {
				return 0, true
			}
			if sig != unix.SIGCHLD && s.pid != 0 {
				s.forward(sig.(unix.Signal))
			}
		}
		var status unix.WaitStatus
		for pid := 1; pid > 0; {
			if pid, _ = unix.Wait4(-1, &status, unix.WNOHANG, nil); pid > 0 && pid == s.hook {
				s.hook = 0
			} else if pid > 0 && pid == s.pid {
				s.signalAll(unix.SIGKILL) // as the kernel does when process 1 exits
				s.pid = 0
				return exitCode(status), true
			} else if pid > 0 {
				s.noteOrphan(exitCode(status))
			}
		}
	}
}

func exitCode(status unix.WaitStatus) int {
	if status.Signaled() {
		return 128 + int(status.Signal())
	}
	return status.ExitStatus()
}

// noteOrphan reports the first failure of a process that has outlived its parent, as a daemon does. No other process gets its exit code.
// The supervisor's own SIGKILL may take effect after the next start, and count reports the OOM kills.
func (s *supervisor) noteOrphan(code int) {
	killed := code == 128+int(unix.SIGTERM) || code == 128+int(unix.SIGKILL)
	if code == 0 || killed || s.stopping || s.warned {
		return
	}
	s.warned = true
	s.note(Entry{Problem: fmt.Sprintf("a background process ended with exit code %d", code)})
}

func (s *supervisor) forward(sig unix.Signal) {
	if _ = unix.Kill(s.pid, sig); terminates(sig) { // the program may have just exited
		s.stopping = true
		s.signalAll(unix.SIGCONT)
	}
}

// terminate ends the program as the kubelet would, and returns its exit code.
func (s *supervisor) terminate() int {
	if s.pid == 0 {
		return 128 + int(unix.SIGKILL)
	}
	s.stopping = true
	s.signalAll(unix.SIGCONT)
	var err error
	if command := s.preStop.Exec.Command; len(command) > 0 {
		s.hook, err = spawn(command)
	} else if s.preStop.HTTPGet != nil {
		err = errors.New("only exec and sleep are supported")
	}
	if err != nil {
		s.note(Entry{Problem: "its preStop hook did not run: " + err.Error()})
	}
	for began, sent := time.Now(), false; !s.killDue(); {
		if !sent && s.hook == 0 && time.Since(began) >= time.Duration(s.preStop.Sleep.Seconds)*time.Second {
			sent = true
			s.forward(unix.SIGTERM)
		}
		if code, ended := s.wait(interval); ended {
			return code
		}
		if time.Since(began) >= s.grace {
			s.note(Entry{Problem: "it was killed, because it did not exit after SIGTERM within terminationGracePeriodSeconds; its last output may be missing"})
			break
		}
	}
	return s.kill()
}

// killDue reports whether the next order is a kill whose time has come. It does not wait for a grace period.
func (s *supervisor) killDue() bool {
	c, _ := s.control()
	return !c.Stop && s.done < len(c.Orders) && c.Orders[s.done].Action == Kill && time.Now().After(c.Orders[s.done].At)
}

func (s *supervisor) kill() (code int) {
	for s.pid != 0 {
		s.signalAll(unix.SIGKILL)
		_ = unix.Kill(s.pid, unix.SIGKILL) // it may have left its process group
		code, _ = s.wait(interval)
	}
	return code
}

func (s *supervisor) note(e Entry) {
	e.Container = s.container
	if err := s.journal(e); err != nil {
		fmt.Fprintln(os.Stderr, "planet-agent:", err)
	}
}

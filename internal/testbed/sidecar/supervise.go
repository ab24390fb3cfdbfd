package sidecar

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"
)

// maxLog limits the copy of a container's output on the disk of its node.
const maxLog = 256 << 20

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

	signals  chan os.Signal
	output   *os.File
	pid      int // 0: the program is down
	counters counters
}

func newSupervise(v volumes) *cobra.Command {
	s := &supervisor{volumes: v, signals: make(chan os.Signal, 32)}
	cmd := &cobra.Command{
		Use:   "supervise CONTAINER -- PROGRAM...",
		Short: "In a pod: run the program of a container, record it, and apply the events of the timeline",
		Args:  cobra.MinimumNArgs(2),
		RunE: func(_ *cobra.Command, args []string) error {
			s.container, s.command = args[0], args[1:]
			signal.Notify(s.signals, unix.SIGCHLD, unix.SIGTERM, unix.SIGINT, unix.SIGQUIT, unix.SIGHUP, unix.SIGUSR1, unix.SIGUSR2, unix.SIGWINCH)
			code, err := s.main()
			if err == nil {
				os.Exit(code)
			}
			return err
		},
	}
	cmd.Flags().DurationVar(&s.grace, "grace", 30*time.Second, "time between SIGTERM and SIGKILL")
	cmd.Flags().BoolVar(&s.await, "await", false, "wait for the runner before the first start")
	cmd.Flags().BoolVar(&s.finishes, "finishes", false, "the program is expected to exit")
	return cmd
}

// main returns the exit code of the container.
func (s *supervisor) main() (code int, err error) {
	lock, err := os.Open(s.run(lockFile))
	if err != nil {
		return 0, err
	}
	defer lock.Close()
	r, w, err := os.Pipe()
	if err := errors.Join(err, unix.Flock(int(lock.Fd()), unix.LOCK_SH)); err != nil {
		return 0, err
	}
	defer r.Close()
	copied := make(chan struct{})
	go func() {
		defer close(copied)
		s.copyOutput(r)
	}()
	var known bool
	if s.counters, known = readCounters(string(s.volumes)); !known {
		s.note(Entry{Problem: "its CPU throttling is unknown, because it cannot read cpu.stat of its cgroup"})
	}
	s.output = w
	code, stopped, err := s.supervise()
	// A process outside the program's process group may keep the pipe open.
	err = errors.Join(err, r.SetReadDeadline(time.Now().Add(5*time.Second)), w.Close())
	<-copied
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
	for sig := range s.signals {
		if terminates(sig) {
			break
		}
	}
	return 0, err
}

// supervise returns when the program has exited by itself, or has been stopped at the end of the run.
func (s *supervisor) supervise() (code int, stopped bool, err error) {
	done, begun, counted := s.ordersDone(), false, time.Now()
	for {
		c, ok := s.control()
		if c.Stop {
			return s.terminate(), true, nil
		}
		if !begun && (ok || !s.await) {
			// After a restart of the container, the program is down if the last order left it so.
			if begun = true; done == 0 && !c.Held || done > 0 && done <= len(c.Orders) && c.Orders[done-1].Action != Kill {
				err = s.start()
			}
		}
		wait := interval
		if err == nil && done < len(c.Orders) {
			if wait = min(wait, time.Until(c.Orders[done].At)); wait <= 0 {
				done++
				s.note(Entry{Order: done})
				err = s.apply(c.Orders[done-1].Action)
			}
		}
		if err != nil {
			return 1, false, err
		}
		if time.Since(counted) >= time.Second {
			counted = time.Now()
			s.count()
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
		s.terminate()
		return s.start()
	case Start:
		if s.signalAll(unix.SIGCONT); s.pid == 0 {
			return s.start()
		}
	}
	return nil
}

func (s *supervisor) start() error {
	path, err := exec.LookPath(s.command[0])
	if err != nil && !errors.Is(err, exec.ErrDot) {
		return err
	}
	out := s.output.Fd()
	s.pid, err = syscall.ForkExec(path, s.command, &syscall.ProcAttr{Env: os.Environ(), Files: []uintptr{0, out, out}, Sys: &syscall.SysProcAttr{Setpgid: true}})
	if err != nil {
		return fmt.Errorf("start %s: %w", path, err)
	}
	return nil
}

// signalAll signals all processes of the program. For process 1 of a PID namespace, these are all other processes of
// the container (kill(2)). In a namespace that is shared with other containers, they are its process group.
func (s *supervisor) signalAll(sig unix.Signal) {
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
	for timeout := time.After(d); ; {
		select {
		case <-timeout:
			return 0, false
		case sig := <-s.signals:
			if s.pid == 0 && terminates(sig) {
				return 0, true
			}
			if sig != unix.SIGCHLD && s.pid != 0 {
				s.forward(sig.(unix.Signal))
			}
		}
		var status unix.WaitStatus
		for pid := 1; pid > 0; {
			if pid, _ = unix.Wait4(-1, &status, unix.WNOHANG, nil); pid > 0 && pid == s.pid {
				s.signalAll(unix.SIGKILL) // as the kernel does when process 1 exits
				if s.pid = 0; status.Signaled() {
					return 128 + int(status.Signal()), true
				}
				return status.ExitStatus(), true
			}
		}
	}
}

func (s *supervisor) forward(sig unix.Signal) {
	if _ = unix.Kill(s.pid, sig); terminates(sig) { // the program may have just exited
		s.signalAll(unix.SIGCONT)
	}
}

// terminate ends the program as the kubelet would, and returns its exit code.
func (s *supervisor) terminate() int {
	if s.pid == 0 {
		return 128 + int(unix.SIGKILL)
	}
	s.forward(unix.SIGTERM)
	if code, ended := s.wait(s.grace); ended {
		return code
	}
	s.note(Entry{Problem: "it was killed, because it did not exit after SIGTERM within terminationGracePeriodSeconds; its last output may be missing"})
	return s.kill()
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

// copyOutput passes the program's output on to the kubelet, and keeps a copy that is never rotated.
func (s *supervisor) copyOutput(r *os.File) {
	log, failure := os.OpenFile(s.run(s.container+".log"), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
	if failure == nil {
		defer log.Close()
	}
	for buffer, noted := make([]byte, 64<<10), false; ; {
		n, err := r.Read(buffer)
		if err != nil {
			return
		}
		_, _ = os.Stdout.Write(buffer[:n]) // the copy counts
		if failure == nil {
			_, failure = log.Write(buffer[:n])
		}
		if size, _ := log.Seek(0, 1); failure == nil && size > maxLog {
			failure = fmt.Errorf("it exceeds %d MiB", maxLog>>20)
		}
		if failure != nil && !noted {
			noted = true
			s.note(Entry{Problem: "its log is incomplete: " + failure.Error()})
		}
	}
}

// shareOutputs lets the sidecar, which may run as another user, read the output files. The sidecar names the files
// for which this fails.
func (s *supervisor) shareOutputs() {
	_ = filepath.WalkDir(s.outputs("."), func(name string, d fs.DirEntry, err error) error {
		if err != nil || !d.IsDir() && !d.Type().IsRegular() {
			return nil
		}
		if info, err := d.Info(); err == nil {
			_ = os.Chmod(name, info.Mode()|0o444|map[bool]fs.FileMode{true: 0o111}[d.IsDir()])
		}
		return nil
	})
}

// count journals by how much the counters have grown.
func (s *supervisor) count() {
	if now, known := readCounters(string(s.volumes)); known && now != s.counters {
		s.note(Entry{Throttled: now.throttled - s.counters.throttled, OOMKills: now.oomKills - s.counters.oomKills})
		s.counters = now
	}
}

type counters struct{ throttled, oomKills int }

// readCounters reads the container's own cgroup, of version 2 or 1 (Linux: admin-guide/cgroup-v2.rst,
// scheduler/sched-bwc.rst and admin-guide/cgroup-v1/memory.rst).
func readCounters(root string) (c counters, known bool) {
	for _, name := range []string{"cpu.stat", "memory.events", "cpu/cpu.stat", "memory/memory.oom_control"} {
		text, _ := os.ReadFile(filepath.Join(root, "sys/fs/cgroup", name))
		for line := range strings.Lines(string(text)) {
			if _, err := fmt.Sscanf(line, "nr_throttled %d", &c.throttled); err == nil {
				known = true
			}
			_, _ = fmt.Sscanf(line, "oom_kill %d", &c.oomKills)
		}
	}
	return c, known
}

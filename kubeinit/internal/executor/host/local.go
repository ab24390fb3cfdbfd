package host

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"syscall"
	"time"
)

// Local is the machine that this process runs on. Commands get the same environment as over SSH.
type Local struct {
	files
	noProxy []string
	done    <-chan struct{}    // closed by Close
	close   context.CancelFunc // closes done
}

var _ Host = (*Local)(nil)

// NewLocal returns this machine under a name. noProxy is as in Config.
func NewLocal(name string, noProxy []string) *Local {
	open, cancel := context.WithCancel(context.Background())
	l := &Local{noProxy: noProxy, done: open.Done(), close: cancel}
	l.files = files{name, l.Run}
	return l
}

// Run implements Host.
func (l *Local) Run(ctx context.Context, c Command) (Output, error) {
	mark := "kubeinit-" + rand.Text()
	line, err := c.shellLine(mark, nil, l.noProxy)
	select {
	case <-l.done:
		err = net.ErrClosed
	default: // the host is open
	}
	if err = errors.Join(err, context.Cause(ctx)); err != nil {
		return Output{}, fmt.Errorf("%s: %w", l.name, err)
	}
	output := newCapture(c, mark)
	cmd := exec.Command("/bin/sh", "-c", line) // line quotes the arguments
	cmd.Stdout, cmd.Stderr = output.stdout, output.stderr
	err = runProcess(ctx, l.done, cmd, c.Stdin)
	out, _ := output.end()
	if err != nil {
		return out, fmt.Errorf("%s: %s: %w", l.name, c.Args[0], err)
	}
	return out, output.exitError(l.name, exitCode(cmd.ProcessState))
}

// lateOutput is how long a command's children may keep its outputs open.
const lateOutput = 3 * time.Second

// runProcess runs cmd in a new process group, and kills the group when ctx ends or the channel closed is closed.
// A nil error means that cmd.ProcessState has the command's result. Any other error says why the command did not
// start, did not get its input, or was killed.
func runProcess(ctx context.Context, closed <-chan struct{}, cmd *exec.Cmd, input io.Reader) error {
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.WaitDelay = lateOutput
	stdin, err := cmd.StdinPipe()
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	inputErr := make(chan error, 1)
	go func() { // ends with the input, or with the command at the next write
		defer stdin.Close()
		if input == nil {
			return
		}
		_, err := io.Copy(stdin, input)
		// A command need not read all of its input.
		stoppedReading := errors.Is(err, syscall.EPIPE) || errors.Is(err, fs.ErrClosed)
		if err != nil && !stoppedReading {
			inputErr <- fmt.Errorf("standard input: %w", err)
		}
	}()
	ended := make(chan struct{})
	go func() { // ends with the command
		_ = cmd.Wait() // the process state has the result
		close(ended)
	}()
	select {
	case <-ended:
		select {
		case err = <-inputErr:
		default: // the input has not failed
		}
		return err
	case <-closed:
		err = net.ErrClosed
	case <-ctx.Done():
		err = context.Cause(ctx)
	}
	_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGTERM) // it may have ended
	select {
	case <-ended:
	case <-time.After(killGrace):
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL)
		<-ended
	}
	return err
}

// exitCode returns the value of ExitError.Code for a process that has ended.
func exitCode(p *os.ProcessState) int {
	if w, ok := p.Sys().(syscall.WaitStatus); ok && w.Signaled() {
		return 128 + int(w.Signal())
	}
	return p.ExitCode()
}

// Close implements Host.
func (l *Local) Close() error {
	l.close()
	return nil
}

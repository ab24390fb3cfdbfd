package host

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os/exec"
	"syscall"
	"time"
)

// Local is the machine that this process runs on. Commands get the same environment as over SSH.
type Local struct {
	name    string
	noProxy []string
	done    <-chan struct{}
	close   context.CancelFunc
}

var _ Host = (*Local)(nil)

// NewLocal returns this machine under a name. noProxy is as in Config.
func NewLocal(name string, noProxy []string) *Local {
	open, cancel := context.WithCancel(context.Background())
	return &Local{name: name, noProxy: noProxy, done: open.Done(), close: cancel}
}

// Name implements Host.
func (l *Local) Name() string { return l.name }

// Run implements Host.
func (l *Local) Run(ctx context.Context, c Command) (Output, error) {
	mark := "kubeinit-" + rand.Text()
	line, err := c.line(mark, nil, l.noProxy)
	select {
	case <-l.done:
		err = net.ErrClosed
	default:
	}
	if err = errors.Join(err, context.Cause(ctx)); err != nil {
		return Output{}, fmt.Errorf("%s: %w", l.name, err)
	}
	lines := newCollector(c.Output)
	stdout, stderr := lines.stream(mark, c.Limit), lines.stream(mark, c.Limit)
	cmd := exec.Command("/bin/sh", "-c", line) //nolint:gosec // line quotes the arguments
	cmd.Stdout, cmd.Stderr, cmd.WaitDelay = stdout, stderr, lateOutput
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	err = l.wait(ctx, cmd, c.Stdin)
	var out Output
	out.Stdout, _ = stdout.end()
	out.Stderr, _ = stderr.end()
	out.Truncated = stdout.cut || stderr.cut
	if err != nil {
		return out, fmt.Errorf("%s: %s: %w", l.name, c.Args[0], err)
	}
	code := exitCode(cmd.ProcessState)
	if code == 0 {
		return out, nil
	}
	exit := &ExitError{Host: l.name, Args: c.Args, Code: code}
	if !c.Secret {
		exit.Tail = lines.tail
	}
	return out, exit
}

// wait runs cmd. Its error says why the command's exit status means nothing.
func (l *Local) wait(ctx context.Context, cmd *exec.Cmd, input io.Reader) error {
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
		// A command need not read everything.
		if _, err := io.Copy(stdin, input); err != nil && !errors.Is(err, syscall.EPIPE) && !errors.Is(err, fs.ErrClosed) {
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
		default:
		}
		return err
	case <-l.done:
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

// ReadFile implements Host.
func (l *Local) ReadFile(ctx context.Context, name string) ([]byte, error) {
	return readFile(ctx, l, name)
}

// Stat implements Host.
func (l *Local) Stat(ctx context.Context, name string) (Info, error) { return stat(ctx, l, name) }

// WriteFile implements Host.
func (l *Local) WriteFile(ctx context.Context, name string, data []byte, mode fs.FileMode) error {
	return writeFile(ctx, l, name, bytes.NewReader(data), int64(len(data)), mode)
}

// Upload implements Host.
func (l *Local) Upload(ctx context.Context, name string, r io.Reader, size int64, mode fs.FileMode) error {
	return writeFile(ctx, l, name, r, size, mode)
}

// Remove implements Host.
func (l *Local) Remove(ctx context.Context, name string) error { return remove(ctx, l, name) }

// Close implements Host.
func (l *Local) Close() error {
	l.close()
	return nil
}

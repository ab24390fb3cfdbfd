package host

import (
	"context"
	"crypto/rand"
	"errors"
	"io"
	"net"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/crypto/ssh"
)

// Run runs a command. At most eight run at a time on one machine; others wait.
func (h *SSH) Run(ctx context.Context, c Command) (Output, error) {
	select {
	case h.sessions <- struct{}{}:
		defer func() { <-h.sessions }()
	case <-ctx.Done():
		return Output{}, h.errorf("%s: %w", c.Args, context.Cause(ctx))
	}
	if err := c.Validate(); err != nil {
		return Output{}, h.errorf("%w", err)
	}
	if err := h.loginErr.Swap(nil); err != nil {
		return Output{}, *err // report a failure of Login once, instead of trying the same login again
	}
	session, conn, err := h.openSession(ctx)
	if err != nil {
		return Output{}, err
	}
	defer session.Close()
	r := newExecution(h, conn, c)
	return r.run(ctx, session, r.kill)
}

// openSession opens a session. If the server refuses the session, openSession retries for sessionPatience. If the
// connection is broken, it reconnects once. No command has started at that point, so no command runs twice.
func (h *SSH) openSession(ctx context.Context) (*ssh.Session, *connection, error) {
	began := time.Now()
	reconnected := false
	for {
		c, err := h.connected(ctx)
		if err != nil {
			return nil, nil, err
		}
		session, err := c.newSession(ctx)
		if err == nil {
			return session, c, nil
		}
		if refused, ok := errors.AsType[*ssh.OpenChannelError](err); ok {
			if time.Since(began) > sessionPatience {
				return nil, nil, h.errorf("the server allows no further session (MaxSessions in sshd_config): %w", refused)
			}
			select {
			case <-ctx.Done(): // reported below
			case <-time.After(sessionPause):
				continue
			}
		}
		if ctx.Err() != nil {
			return nil, nil, h.errorf("%w", context.Cause(ctx))
		}
		if reconnected {
			return nil, nil, h.errorf("%w: %w", ErrLost, err)
		}
		reconnected = true
		c.discard()
	}
}

// newSession is client.NewSession with a context. It also watches the connection: a channel that
// is opened while the connection closes never gets an answer (mux.loop in x/crypto/ssh).
func (c *connection) newSession(ctx context.Context) (*ssh.Session, error) {
	type opened struct {
		session *ssh.Session
		err     error
	}
	done := make(chan opened, 1)
	go func() { // ends with the server's answer, or the connection
		s, err := c.client.NewSession()
		done <- opened{s, err}
	}()
	select {
	case o := <-done:
		return o.session, o.err
	case <-c.gone:
		return nil, net.ErrClosed
	case <-ctx.Done():
		go func() { // ends when NewSession returns
			if o := <-done; o.err == nil {
				_ = o.session.Close() // the caller has returned
			}
		}()
		return nil, context.Cause(ctx)
	}
}

// execution is one command in one SSH session. The session has three stages:
//  1. The login shell starts, and then sudo if the host needs it. sudo may read a password from the standard input.
//  2. The preamble prints its line. A session that fails before this point has not run the command.
//  3. The command runs and gets its input. To cancel the command, kill signals the process group from the preamble's line.
type execution struct {
	host    *SSH
	command Command
	out     *capture
	conn    *connection
	mark    string         // the random word for the preamble
	prompts *promptWatcher // detects sudo's password prompts

	mu       sync.Mutex // guards inputErr
	inputErr error      // the error from reading the command's Stdin
}

func newExecution(h *SSH, conn *connection, c Command) *execution {
	mark := "kubeinit-" + rand.Text()
	return &execution{
		host: h, command: c, conn: conn, mark: mark, out: newCapture(c, mark),
		prompts: &promptWatcher{prompt: []byte("password-" + rand.Text()), seen: make(chan struct{}, 1)},
	}
}

// run starts the command in session, and waits for its end. If ctx ends first, run calls onCancel with the session and
// a channel that is closed when the session ends.
func (r *execution) run(ctx context.Context, session *ssh.Session, onCancel func(*ssh.Session, <-chan struct{})) (Output, error) {
	var noProxy []string
	if addresses := r.host.config.NoProxy; addresses != nil {
		noProxy = addresses()
	}
	line, err := r.command.shellLine(r.mark, r.host.sudoArgs(r.conn, string(r.prompts.prompt)), noProxy)
	if err != nil {
		return Output{}, r.host.errorf("%w", err)
	}
	session.Stdout, session.Stderr = r.out.stdout, r.out.stderr
	mayPrompt := r.host.usesSudo(r.conn) && r.host.canPrompt()
	if mayPrompt {
		session.Stderr = io.MultiWriter(r.out.stderr, r.prompts)
	}
	stdin, err := session.StdinPipe()
	if err != nil {
		return Output{}, r.host.errorf("%w", err)
	}
	if err := session.Start(line); err != nil {
		return Output{}, r.host.errorf("%w: %w", ErrLost, err)
	}
	ended := make(chan struct{})
	go func() { // ends with the command's Stdin, or at the next write after the session has ended
		// sudo reads a password from the same input, so the command's input must wait until sudo has started the command.
		ready := true
		if mayPrompt {
			ready = r.answerSudo(ctx, stdin, ended)
		}
		if ready {
			r.feed(stdin)
		}
		_ = stdin.Close() // the session may have ended already
	}()
	go func() { // ends with the session
		err = session.Wait()
		close(ended)
	}()
	select {
	case <-ended:
	case <-ctx.Done():
		onCancel(session, ended)
		out, _ := r.out.end()
		return out, r.host.errorf("%s: %w", r.command.Args[0], context.Cause(ctx))
	}
	out, began := r.out.end()
	return out, r.sessionError(err, began, out)
}

// feed copies the command's Stdin to the session.
func (r *execution) feed(stdin io.Writer) {
	if r.command.Stdin != nil {
		// A write error is ignored, because a command need not read all of its input.
		_, _ = io.Copy(stdin, inputReader{r.command.Stdin, r})
	}
}

// inputReader records a read error in execution.inputErr. The error of io.Copy would not tell it from a write error.
type inputReader struct {
	io.Reader
	execution *execution
}

func (w inputReader) Read(p []byte) (int, error) {
	n, err := w.Reader.Read(p)
	if err != nil && !errors.Is(err, io.EOF) {
		w.execution.mu.Lock()
		w.execution.inputErr = err
		w.execution.mu.Unlock()
	}
	return n, err
}

// sessionError converts err, the result of session.Wait, to the error of Run. began says whether the preamble ran.
// A failure to read the command's input takes precedence, because the command may have succeeded with truncated input.
func (r *execution) sessionError(err error, began bool, out Output) error {
	r.mu.Lock()
	inputErr := r.inputErr
	r.mu.Unlock()
	if inputErr != nil {
		return r.host.errorf("%s: standard input: %w", r.command.Args[0], inputErr)
	}
	if err == nil {
		return nil
	}
	exit, ok := errors.AsType[*ssh.ExitError](err)
	if !ok { // the session has ended without an exit status
		return r.host.errorf("%s: %w", r.command.Args[0], ErrLost)
	}
	if !began { // the exit status is that of the login shell or of sudo
		withoutPrompts := strings.ReplaceAll(out.Stdout+out.Stderr, string(r.prompts.prompt), "")
		return r.host.startError(r.conn, strings.TrimSpace(withoutPrompts))
	}
	return r.out.exitError(r.host.Name(), exit.ExitStatus())
}

// kill ends the command on the host, by sending SIGTERM and then SIGKILL to its process group from another session.
// Closing the session is not enough, because the server then only closes the command's input and output. SSH has a
// request for signals, but a server may refuse it, and the signal would not reach a command that sudo runs.
func (r *execution) kill(session *ssh.Session, ended <-chan struct{}) {
	ctx, cancel := context.WithTimeout(context.Background(), killTimeout)
	defer cancel()
	defer session.Close()
	select {
	case <-r.out.began: // the process group is known
	case <-ended:
		return
	case <-r.conn.gone:
		return
	case <-time.After(time.Second): // the preamble has not run, and it will fail once the session's outputs are closed
		return
	}
	r.out.mu.Lock()
	group := r.out.group
	r.out.mu.Unlock()
	if group <= 1 { // for kill(1), -0 and -1 do not name the command's group
		return
	}
	for _, signal := range []string{"TERM", "KILL"} {
		r.signal(ctx, signal, group)
		select {
		case <-ended:
			return
		case <-r.conn.gone:
			return
		case <-ctx.Done():
			return
		case <-time.After(killGrace):
		}
	}
}

// signal sends a signal to the process group of the command. It uses an extra session, because running commands may hold
// all of the maxSessions sessions. A host has only one such extra session at a time.
func (r *execution) signal(ctx context.Context, name string, group int) {
	select {
	case r.host.killing <- struct{}{}:
		defer func() { <-r.host.killing }()
	case <-ctx.Done():
		return
	}
	// Errors are ignored, because the caller reports that its context ended.
	session, err := r.conn.newSession(ctx)
	if err != nil {
		return
	}
	defer session.Close()
	c := Command{Args: script(`kill -s "$1" -- "-$2"`, name, strconv.Itoa(group))}
	leaveRunning := func(*ssh.Session, <-chan struct{}) {} // if ctx ends, the kill command is not killed in turn
	_, _ = newExecution(r.host, r.conn, c).run(ctx, session, leaveRunning)
}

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
		return Output{}, *err
	}
	session, conn, err := h.session(ctx)
	if err != nil {
		return Output{}, err
	}
	defer session.Close()
	r := newRun(h, conn, c)
	return r.to(ctx, session, r.kill)
}

// session opens a session, and reconnects if the existing connection is broken. No command has started at that
// point, so no command runs twice.
func (h *SSH) session(ctx context.Context) (*ssh.Session, *connection, error) {
	began, lost := time.Now(), false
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
			case <-ctx.Done():
			case <-time.After(sessionPause):
				continue
			}
		}
		if ctx.Err() != nil {
			return nil, nil, h.errorf("%w", context.Cause(ctx))
		}
		if lost {
			return nil, nil, h.errorf("%w: %w", ErrLost, err)
		}
		lost = true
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
		go func() { // ends as the one before
			if o := <-done; o.err == nil {
				_ = o.session.Close() // the caller has returned
			}
		}()
		return nil, context.Cause(ctx)
	}
}

// run is one command that runs.
type run struct {
	h       *SSH
	c       Command
	out     *capture
	conn    *connection
	mark    string
	prompts *promptWatcher

	mu       sync.Mutex // guards inputErr
	inputErr error      // of c.Stdin
}

func newRun(h *SSH, conn *connection, c Command) *run {
	mark := "kubeinit-" + rand.Text()
	return &run{
		h: h, c: c, conn: conn, mark: mark, out: newCapture(c, mark),
		prompts: &promptWatcher{prompt: []byte("password-" + rand.Text()), seen: make(chan struct{}, 1)},
	}
}

// to runs the command to its end, or to that of ctx, after which it calls cancelled.
func (r *run) to(ctx context.Context, session *ssh.Session, cancelled func(*ssh.Session, <-chan struct{})) (Output, error) {
	line, err := r.c.line(r.mark, r.h.sudoArgs(r.conn, string(r.prompts.prompt)), r.h.config.NoProxy)
	if err != nil {
		return Output{}, r.h.errorf("%w", err)
	}
	session.Stdout, session.Stderr = r.out.stdout, r.out.stderr
	mayPrompt := r.h.usesSudo(r.conn) && r.h.canPrompt()
	if mayPrompt {
		session.Stderr = io.MultiWriter(r.out.stderr, r.prompts)
	}
	stdin, err := session.StdinPipe()
	if err != nil {
		return Output{}, r.h.errorf("%w", err)
	}
	if err := session.Start(line); err != nil {
		return Output{}, r.h.errorf("%w: %w", ErrLost, err)
	}
	ended := make(chan struct{})
	go func() { // ends with c.Stdin, or with the session at the next write
		if !mayPrompt || r.answerSudo(ctx, stdin, ended) {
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
		cancelled(session, ended)
		out, _ := r.out.end()
		return out, r.h.errorf("%s: %w", r.c.Args[0], context.Cause(ctx))
	}
	out, began := r.out.end()
	return out, r.explain(err, began, out)
}

func (r *run) feed(stdin io.Writer) {
	if r.c.Stdin != nil {
		// A write error is ignored, because a command need not read all of its input.
		_, _ = io.Copy(stdin, watched{r.c.Stdin, r})
	}
}

// watched notes the error of a reader.
type watched struct {
	io.Reader
	r *run
}

func (w watched) Read(p []byte) (int, error) {
	n, err := w.Reader.Read(p)
	if err != nil && !errors.Is(err, io.EOF) {
		w.r.mu.Lock()
		w.r.inputErr = err
		w.r.mu.Unlock()
	}
	return n, err
}

// explain turns the end of a session into the error of Run.
func (r *run) explain(err error, began bool, out Output) error {
	r.mu.Lock()
	inputErr := r.inputErr
	r.mu.Unlock()
	if inputErr != nil {
		return r.h.errorf("%s: standard input: %w", r.c.Args[0], inputErr)
	}
	if err == nil {
		return nil
	}
	exit, ok := errors.AsType[*ssh.ExitError](err)
	if !ok {
		return r.h.errorf("%s: %w", r.c.Args[0], ErrLost)
	}
	if !began {
		return r.h.notBegun(r.conn, strings.TrimSpace(strings.ReplaceAll(out.Stdout+out.Stderr, string(r.prompts.prompt), "")))
	}
	return r.out.exitError(r.h.Name(), exit.ExitStatus())
}

// kill ends the command on the host. Closing the session would not: a server
// only closes the command's input and output then. SSH has a request for
// signals, which a server may refuse, and which would not reach what sudo runs.
func (r *run) kill(session *ssh.Session, ended <-chan struct{}) {
	ctx, cancel := context.WithTimeout(context.Background(), killTimeout)
	defer cancel()
	defer session.Close()
	select {
	case <-r.out.began:
	case <-ended:
		return
	case <-r.conn.gone:
		return
	case <-time.After(time.Second): // the shell did not begin; without its outputs it will not
		return
	}
	r.out.mu.Lock()
	group := r.out.group
	r.out.mu.Unlock()
	if group <= 1 {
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

// signal sends a signal to the process group of the command, in a session
// beside the eight, of which there is one at a time.
func (r *run) signal(ctx context.Context, name string, group int) {
	select {
	case r.h.killing <- struct{}{}:
		defer func() { <-r.h.killing }()
	case <-ctx.Done():
		return
	}
	// Errors are dropped: the caller reports that its context ended.
	session, err := r.conn.newSession(ctx)
	if err != nil {
		return
	}
	defer session.Close()
	c := Command{Args: script(`kill -s "$1" -- "-$2"`, name, strconv.Itoa(group))}
	_, _ = newRun(r.h, r.conn, c).to(ctx, session, func(*ssh.Session, <-chan struct{}) {})
}

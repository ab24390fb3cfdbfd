package host

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"strings"
	"sync"
	"time"
)

// Agent is a Host with a long-running helper process, ServeAgent (unrelated to ssh-agent).
// Plain SSH needs a session and two shells per command, and ten processes to write a file; the
// agent starts the command directly and writes files itself. Large payloads and streamed input
// go through the underlying Host, as does everything after the agent has exited.
type Agent struct {
	Host
	lines chan []byte
	ended chan struct{} // closed when the agent has exited
	stop  context.CancelFunc

	mu      sync.Mutex // guards the rest
	next    uint64
	waiting map[uint64]*task
}

// maxAgentPayload is how large a file or an input may be to go through Agent, in bytes.
const maxAgentPayload = 1 << 20

// agentStartTimeout is how long the agent may take to start. Without an agent, kubeinit is
// only slower.
const agentStartTimeout = 15 * time.Second

// agentRequest is one JSON line to the agent.
type agentRequest struct {
	ID   uint64      `json:"id"`
	Op   string      `json:"op"` // run, end, read, stat, write, append or remove
	Args []string    `json:"args,omitempty"`
	Env  []string    `json:"env,omitempty"`
	Path string      `json:"path,omitempty"`
	Data []byte      `json:"data,omitempty"` // content, or standard input
	Mode fs.FileMode `json:"mode,omitempty"`
}

// agentReply is one JSON line from the agent. A request may have many; the last has End set.
type agentReply struct {
	ID     uint64 `json:"id"`
	Out    []byte `json:"out,omitempty"`
	Err    []byte `json:"err,omitempty"`
	End    bool   `json:"end,omitempty"`
	Code   int    `json:"code,omitempty"` // of a command
	Info   *Info  `json:"info,omitempty"`
	Fault  string `json:"fault,omitempty"` // of work on a file
	Absent bool   `json:"absent,omitempty"`
}

// task is a request in progress.
type task struct {
	out            *collector
	stdout, stderr *stream
	end            chan agentReply
}

// StartAgent runs args, which must call ServeAgent, and returns the host with its agent. If
// the agent does not start, it returns h. Close stops the agent.
func StartAgent(ctx context.Context, h Host, args []string) Host {
	own, stop := context.WithCancel(context.WithoutCancel(ctx))
	s := &Agent{Host: h, lines: make(chan []byte), ended: make(chan struct{}), stop: stop, waiting: map[uint64]*task{}}
	in, w := io.Pipe()
	go func() { // ends with own
		defer w.Close()
		for {
			select {
			case line := <-s.lines:
				if _, err := w.Write(line); err != nil {
					return
				}
			case <-own.Done():
				return
			}
		}
	}()
	go func() { // ends with the program, or with own
		defer close(s.ended)
		defer stop()
		_, _ = h.Run(own, Command{Args: args, Stdin: in, Output: s.take, Secret: true, Limit: 1}) // callers notice through s.ended
		in.Close()                                                                                //nolint:errcheck // ends a write
	}()
	ctx, cancel := context.WithTimeout(ctx, agentStartTimeout)
	defer cancel()
	if _, err := s.call(ctx, agentRequest{Op: "stat", Path: "/"}, Command{}); err != nil {
		stop()
		return h
	}
	return s
}

// take handles a line from the agent.
func (s *Agent) take(line string) {
	var r agentReply
	if json.Unmarshal([]byte(line), &r) != nil {
		return // output of the login shell
	}
	s.mu.Lock()
	t := s.waiting[r.ID]
	if r.End {
		delete(s.waiting, r.ID)
	}
	s.mu.Unlock()
	if t == nil {
		return
	}
	_, _ = t.stdout.Write(r.Out) // never fails
	_, _ = t.stderr.Write(r.Err)
	if r.End {
		t.end <- r // has room for one
	}
}

// errAgentExited is returned by call after the agent has exited.
var errAgentExited = errors.New("the agent has exited")

// call sends a request and waits for its end. c configures the output.
func (s *Agent) call(ctx context.Context, r agentRequest, c Command) (*task, error) {
	t := &task{out: newCollector(c.Output), end: make(chan agentReply, 1)}
	t.stdout, t.stderr = t.out.stream("", c.Limit), t.out.stream("", c.Limit)
	s.mu.Lock()
	s.next++
	r.ID = s.next
	s.waiting[r.ID] = t
	s.mu.Unlock()
	if err := s.send(ctx, r); err != nil {
		return t, err
	}
	select {
	case end := <-t.end:
		t.end <- end
		return t, nil
	case <-s.ended:
		return t, errAgentExited
	case <-ctx.Done():
		// Kill the command and wait for it, so that it cannot overlap with a later one.
		grace, cancel := context.WithTimeout(context.WithoutCancel(ctx), killTimeout)
		defer cancel()
		if r.Op == "run" && s.send(grace, agentRequest{ID: r.ID, Op: "end"}) == nil {
			select {
			case <-t.end:
			case <-s.ended:
			case <-grace.Done():
			}
		}
		return t, context.Cause(ctx)
	}
}

func (s *Agent) send(ctx context.Context, r agentRequest) error {
	line, err := json.Marshal(r)
	if err != nil {
		return err
	}
	select {
	case s.lines <- append(line, '\n'):
		return nil
	case <-s.ended:
		return errAgentExited
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// gone reports whether the agent has exited.
func (s *Agent) gone() bool {
	select {
	case <-s.ended:
		return true
	default:
		return false
	}
}

// Run implements Host.
func (s *Agent) Run(ctx context.Context, c Command) (Output, error) {
	input, ok := smallInput(c.Stdin)
	if !ok || s.gone() || c.Validate() != nil || ctx.Err() != nil {
		return s.Host.Run(ctx, c)
	}
	t, err := s.call(ctx, agentRequest{Op: "run", Args: c.Args, Env: c.Env, Data: input}, c)
	var out Output
	out.Stdout, _ = t.stdout.end()
	out.Stderr, _ = t.stderr.end()
	out.Truncated = t.stdout.cut || t.stderr.cut
	switch {
	case errors.Is(err, errAgentExited):
		return out, fmt.Errorf("%s: %s: %w", s.Name(), c.Args[0], ErrLost)
	case err != nil:
		return out, fmt.Errorf("%s: %s: %w", s.Name(), c.Args[0], err)
	}
	if end := <-t.end; end.Code != 0 {
		e := &ExitError{Host: s.Name(), Args: c.Args, Code: end.Code}
		if !c.Secret {
			e.Tail = t.out.tail
		}
		return out, e
	}
	return out, nil
}

// smallInput returns the input if it is empty, or small and in memory.
func smallInput(r io.Reader) ([]byte, bool) {
	switch r := r.(type) {
	case nil:
		return nil, true
	case *bytes.Reader:
		if r.Len() > maxAgentPayload {
			return nil, false
		}
	case *strings.Reader:
		if r.Len() > maxAgentPayload {
			return nil, false
		}
	default:
		return nil, false
	}
	data, err := io.ReadAll(r)
	return data, err == nil
}

// file runs a file operation in the agent. It reports false if the underlying Host must do it
// instead; the operations are idempotent, so repeating one is safe.
func (s *Agent) file(ctx context.Context, op string, r agentRequest, c Command) (*task, agentReply, bool, error) {
	if s.gone() || ctx.Err() != nil {
		return nil, agentReply{}, false, nil
	}
	if err := CheckPath(s, op, r.Path); err != nil {
		return nil, agentReply{}, true, err
	}
	r.Op = op
	t, err := s.call(ctx, r, c)
	switch {
	case errors.Is(err, errAgentExited):
		return nil, agentReply{}, false, nil
	case err != nil:
		return nil, agentReply{}, true, fmt.Errorf("%s: %s %s: %w", s.Name(), op, r.Path, err)
	}
	end := <-t.end
	switch {
	case end.Absent:
		err = fs.ErrNotExist
	case end.Fault != "":
		err = errors.New(end.Fault)
	default:
		return t, end, true, nil
	}
	return nil, end, true, fmt.Errorf("%s: %w", s.Name(), &fs.PathError{Op: op, Path: r.Path, Err: err})
}

// ReadFile implements Host.
func (s *Agent) ReadFile(ctx context.Context, path string) ([]byte, error) {
	t, _, done, err := s.file(ctx, "read", agentRequest{Path: path}, Command{Limit: MaxFileSize + 1})
	if !done {
		return s.Host.ReadFile(ctx, path)
	}
	if err != nil {
		return nil, err
	}
	text, _ := t.stdout.end()
	if len(text) > MaxFileSize {
		return nil, tooBig(s, path)
	}
	return []byte(text), nil
}

// Stat implements Host.
func (s *Agent) Stat(ctx context.Context, path string) (Info, error) {
	_, end, done, err := s.file(ctx, "stat", agentRequest{Path: path}, Command{})
	if !done {
		return s.Host.Stat(ctx, path)
	}
	if err != nil || end.Info == nil {
		return Info{}, err
	}
	return *end.Info, nil
}

// WriteFile implements Host.
func (s *Agent) WriteFile(ctx context.Context, path string, data []byte, mode fs.FileMode) error {
	if len(data) <= maxAgentPayload {
		if _, _, done, err := s.file(ctx, "write", agentRequest{Path: path, Data: data, Mode: mode}, Command{}); done {
			return err
		}
	}
	return s.Host.WriteFile(ctx, path, data, mode)
}

// Remove implements Host.
func (s *Agent) Remove(ctx context.Context, path string) error {
	if _, _, done, err := s.file(ctx, "remove", agentRequest{Path: path}, Command{}); done {
		return err
	}
	return s.Host.Remove(ctx, path)
}

// Append appends to a file and syncs it. It reports false if nothing was started because the
// agent has exited; if the agent exits during the call, the error matches ErrLost.
func (s *Agent) Append(ctx context.Context, path string, data []byte) (done bool, err error) {
	if s.gone() || len(data) > maxAgentPayload || CheckPath(s, "append", path) != nil {
		return false, nil
	}
	t, err := s.call(ctx, agentRequest{Op: "append", Path: path, Data: data}, Command{})
	switch {
	case errors.Is(err, errAgentExited):
		err = ErrLost
	case err == nil:
		if end := <-t.end; end.Fault != "" {
			err = errors.New(end.Fault)
		}
	}
	if err != nil {
		err = fmt.Errorf("%s: append to %s: %w", s.Name(), path, err)
	}
	return true, err
}

// Close implements Host. It stops the agent first.
func (s *Agent) Close() error {
	s.stop()
	err := s.Host.Close()
	<-s.ended
	return err
}

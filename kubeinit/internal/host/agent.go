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

// Agent is a host on which one program waits for work: ServeAgent. Where another host
// needs a session and two shells for each command, and ten programs to write a file, it
// starts the command alone, and writes the file itself. What is large, and input of which
// the end is not known, goes the way of the host as before, and so does everything once
// the program has gone.
type Agent struct {
	Host
	lines chan []byte
	ended chan struct{} // closed when the program has gone
	stop  context.CancelFunc

	mu      sync.Mutex // guards the rest
	next    uint64
	waiting map[uint64]*task
}

// maxAgentPayload is how large a file or an input may be to go through Agent, in bytes.
const maxAgentPayload = 1 << 20

// agentStartTimeout is how long the program may take to begin. Without it nothing but time is lost.
const agentStartTimeout = 15 * time.Second

// agentRequest is a line to the program.
type agentRequest struct {
	ID   uint64      `json:"id"`
	Op   string      `json:"op"` // run, end, read, stat, write, append or remove
	Args []string    `json:"args,omitempty"`
	Env  []string    `json:"env,omitempty"`
	Path string      `json:"path,omitempty"`
	Data []byte      `json:"data,omitempty"` // content, or standard input
	Mode fs.FileMode `json:"mode,omitempty"`
}

// agentReply is a line from it. Of one request there may be many, the last of which has End.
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

// task is a request under way.
type task struct {
	out            *collector
	stdout, stderr *stream
	end            chan agentReply
}

// StartAgent returns the host with hands, or as it is if the program does not begin there. args
// start ServeAgent. Close ends it.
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
		_, _ = h.Run(own, Command{Args: args, Stdin: in, Output: s.take, Secret: true, Limit: 1}) // whoever waits sees that it has gone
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

// take gets a line of the program.
func (s *Agent) take(line string) {
	var r agentReply
	if json.Unmarshal([]byte(line), &r) != nil {
		return // of what started it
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

// errAgentExited is the error of call if the program has gone.
var errAgentExited = errors.New("the program has gone")

// call has the program do something. c says what becomes of the output.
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
		// The command is ended there, and waited for: nobody else is to meet it.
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

// gone says whether the host has to do without.
func (s *Agent) gone() bool {
	select {
	case <-s.ended:
		return true
	default:
		return false
	}
}

// Run is that of Host.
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

// smallInput returns an input that is there already and small, or is empty.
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

// file has the program work on a file. It reports false if the host itself is to do it,
// which may be for the second time: nothing of this is done otherwise then.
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

// ReadFile is that of Host.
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

// Stat is that of Host.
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

// WriteFile is that of Host.
func (s *Agent) WriteFile(ctx context.Context, path string, data []byte, mode fs.FileMode) error {
	if len(data) <= maxAgentPayload {
		if _, _, done, err := s.file(ctx, "write", agentRequest{Path: path, Data: data, Mode: mode}, Command{}); done {
			return err
		}
	}
	return s.Host.WriteFile(ctx, path, data, mode)
}

// Remove is that of Host.
func (s *Agent) Remove(ctx context.Context, path string) error {
	if _, _, done, err := s.file(ctx, "remove", agentRequest{Path: path}, Command{}); done {
		return err
	}
	return s.Host.Remove(ctx, path)
}

// Append adds to a file and has it on the disk when it returns. It reports false if nothing
// was begun, because the program has gone; if it went meanwhile, the error matches ErrLost.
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

// Close is that of Host. It ends the program first.
func (s *Agent) Close() error {
	s.stop()
	err := s.Host.Close()
	<-s.ended
	return err
}

package host

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"
	"time"
)

// Agent is a Host with a long-running helper process, ServeAgent (unrelated to ssh-agent).
// Plain SSH needs a session, two round trips and two shells per command; the agent needs one
// round trip, and starts the command directly. Commands with large or streamed input go through
// the underlying Host, as does everything after the agent has exited.
//
// Agent sends each command as a line of JSON to the helper's standard input, and reads the replies from its standard output.
// Several commands can run at the same time; an ID ties the replies to their request.
type Agent struct {
	files
	direct  Host       // the underlying Host
	process *Coprocess // runs ServeAgent on the host

	mu      sync.Mutex                 // guards the rest
	lastID  uint64                     // the ID of the latest request
	waiting map[uint64]*pendingRequest // the requests that have not ended, by ID
}

// maxAgentPayload is how large an input may be to go through Agent, in bytes.
const maxAgentPayload = 1 << 20

// agentStartTimeout is how long the agent may take to start. Without an agent, kubeinit is
// only slower.
const agentStartTimeout = 15 * time.Second

// agentRequest is one JSON line to the agent. A request without Args cancels the command that has the same ID.
type agentRequest struct {
	ID    uint64   `json:"id"`
	Args  []string `json:"args,omitempty"`
	Env   []string `json:"env,omitempty"`
	Stdin []byte   `json:"data,omitempty"`
}

// agentReply is one JSON line from the agent. A request may have many; the last has End set.
type agentReply struct {
	ID   uint64 `json:"id"`
	Out  []byte `json:"out,omitempty"`
	Err  []byte `json:"err,omitempty"`
	End  bool   `json:"end,omitempty"`
	Code int    `json:"code,omitempty"`
}

// pendingRequest collects the replies to one request.
type pendingRequest struct {
	*capture
	code chan int // receives the exit status
}

// StartAgent runs args, which must call ServeAgent, and returns the host with its agent. If
// the agent does not start, it returns h. Close stops the agent.
func StartAgent(ctx context.Context, h Host, args []string) Host {
	a := &Agent{direct: h, waiting: map[uint64]*pendingRequest{}}
	a.files = files{h.Name(), a.runIdempotent}
	// handleLine gets all replies, so the result of the command itself needs to keep no output. A Limit of 0 would mean 1 MiB.
	a.process = StartCoprocess(context.WithoutCancel(ctx), h, Command{Args: args, Output: a.handleLine, Secret: true, Limit: 1})
	ctx, cancel := context.WithTimeout(ctx, agentStartTimeout)
	defer cancel()
	// Test that the agent runs. An empty request is a cancellation of a command that does not exist, and the agent answers
	// such a request at once.
	if _, err := a.call(ctx, agentRequest{}, newCapture(Command{}, "")); err != nil {
		a.process.Stop()
		return h
	}
	return a
}

// handleLine passes a reply from the agent to the request with the same ID.
func (a *Agent) handleLine(line string) {
	var r agentReply
	if json.Unmarshal([]byte(line), &r) != nil {
		return // output of the login shell
	}
	a.mu.Lock()
	pending := a.waiting[r.ID]
	if r.End {
		delete(a.waiting, r.ID)
	}
	a.mu.Unlock()
	if pending == nil {
		return
	}
	_, _ = pending.stdout.Write(r.Out) // never fails
	_, _ = pending.stderr.Write(r.Err)
	if r.End {
		pending.code <- r.Code // does not block, because the channel has room for one value
	}
}

// call sends a request, and returns the exit status of its command. output receives what the command prints.
func (a *Agent) call(ctx context.Context, r agentRequest, output *capture) (code int, err error) {
	pending := &pendingRequest{output, make(chan int, 1)}
	a.mu.Lock()
	a.lastID++
	r.ID = a.lastID
	a.waiting[r.ID] = pending
	a.mu.Unlock()
	if err := a.send(ctx, r); err != nil {
		return 0, err
	}
	select {
	case code := <-pending.code:
		return code, nil
	case <-a.process.Done():
		return 0, ErrExited
	case <-ctx.Done():
		// Kill the command and wait for it, so that it cannot overlap with a later one.
		grace, cancel := context.WithTimeout(context.WithoutCancel(ctx), killTimeout)
		defer cancel()
		if r.Args != nil && a.send(grace, agentRequest{ID: r.ID}) == nil {
			select {
			case <-pending.code:
			case <-a.process.Done():
			case <-grace.Done():
			}
		}
		return 0, context.Cause(ctx)
	}
}

func (a *Agent) send(ctx context.Context, r agentRequest) error {
	line, err := json.Marshal(r)
	if err != nil {
		return err
	}
	return a.process.Send(ctx, line)
}

// Run implements Host.
func (a *Agent) Run(ctx context.Context, c Command) (Output, error) {
	select {
	case <-a.process.Done():
		return a.direct.Run(ctx, c)
	default:
	}
	// The underlying Host streams large input. It also reports the error for an invalid command or an ended context.
	if !isSmall(c.Stdin) || c.Validate() != nil || ctx.Err() != nil {
		return a.direct.Run(ctx, c)
	}
	r := agentRequest{Args: c.Args, Env: c.Env}
	output := newCapture(c, "") // no mark, because the agent runs no preamble
	if c.Stdin != nil {
		r.Stdin, _ = io.ReadAll(c.Stdin) // cannot fail, because the input is in memory
	}
	code, err := a.call(ctx, r, output)
	out, _ := output.end()
	if errors.Is(err, ErrExited) {
		err = ErrLost
	}
	if err != nil {
		return out, fmt.Errorf("%s: %s: %w", a.Name(), c.Args[0], err)
	}
	return out, output.exitError(a.Name(), code)
}

// runIdempotent is Run for the scripts of the file operations, which are safe to repeat. If the connection breaks, it
// repeats the script over a new connection, unless the input cannot be read again.
func (a *Agent) runIdempotent(ctx context.Context, c Command) (Output, error) {
	out, err := a.Run(ctx, c)
	input, inMemory := c.Stdin.(*bytes.Reader)
	canRepeat := c.Stdin == nil || inMemory
	if !errors.Is(err, ErrLost) || !canRepeat {
		return out, err
	}
	if inMemory {
		c.Stdin = io.NewSectionReader(input, 0, input.Size()) // the same input, from its beginning
	}
	return a.direct.Run(ctx, c)
}

// isSmall reports whether an input is empty, or small and in memory.
func isSmall(r io.Reader) bool {
	switch r := r.(type) {
	case *bytes.Reader:
		return r.Len() <= maxAgentPayload
	case *strings.Reader:
		return r.Len() <= maxAgentPayload
	}
	return r == nil
}

// Close implements Host. It stops the agent first.
func (a *Agent) Close() error {
	a.process.Stop()
	err := a.direct.Close()
	<-a.process.Done()
	return err
}

package host

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"sync"
)

// ServeAgent is the helper process on a host that runs the commands of an Agent. It reads one JSON request from each line
// of in, and runs the commands concurrently. It writes their output and exit status to out, as JSON lines with the
// request's ID. When in is closed, ServeAgent returns and running commands continue, as after a broken connection.
func ServeAgent(in io.Reader, out io.Writer) error {
	s := &agentServer{out: out, running: map[uint64]context.CancelFunc{}}
	lines := bufio.NewScanner(in)
	lines.Buffer(make([]byte, 0, 64<<10), 4*maxAgentPayload) // room for a command and its input in base64
	for lines.Scan() {
		var r agentRequest
		if err := json.Unmarshal(lines.Bytes(), &r); err != nil {
			return fmt.Errorf("request: %w", err)
		}
		s.handle(r)
	}
	return lines.Err()
}

// agentServer is one run of ServeAgent.
type agentServer struct {
	mu      sync.Mutex // guards the rest
	out     io.Writer
	running map[uint64]context.CancelFunc // kills each running command, by the ID of its request
}

// handle starts the command of a request. A request without a command cancels the running command that has its ID.
// If no such command runs, the request gets its final reply at once.
func (s *agentServer) handle(r agentRequest) {
	hasCommand := len(r.Args) > 0
	s.mu.Lock()
	cancel := s.running[r.ID]
	if hasCommand {
		var ctx context.Context
		ctx, s.running[r.ID] = context.WithCancel(context.Background())
		go s.run(ctx, r) // ends with the command, unless the agent's process exits first
	}
	s.mu.Unlock()
	if cancel != nil {
		cancel()
	} else if !hasCommand {
		s.reply(agentReply{ID: r.ID, End: true})
	}
}

// reply writes r as one line. After the final reply of a command, it forgets that command.
func (s *agentServer) reply(r agentReply) {
	line, err := json.Marshal(r)
	if err != nil {
		return // a reply always marshals
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if r.End {
		delete(s.running, r.ID)
	}
	s.out.Write(append(line, '\n')) //nolint:errcheck // the reader has gone, so in ends too
}

// agentOutput sends one output of a command as replies. Agent reads the replies through Command.Output, which splits
// a line after maxLine bytes. A reply therefore carries at most half that much, which leaves room for base64.
type agentOutput struct {
	server   *agentServer
	id       uint64
	isStderr bool
}

// Write never fails: the command must not notice that the reader is gone.
func (o agentOutput) Write(p []byte) (int, error) {
	for rest := p; len(rest) > 0; {
		part := rest[:min(len(rest), maxLine/2)]
		rest = rest[len(part):]
		r := agentReply{ID: o.id, Out: part}
		if o.isStderr {
			r = agentReply{ID: o.id, Err: part}
		}
		o.server.reply(r)
	}
	return len(p), nil
}

// run runs a command, and sends its output and its exit status.
func (s *agentServer) run(ctx context.Context, r agentRequest) {
	c := exec.Command(r.Args[0], r.Args[1:]...)
	c.Env = append(os.Environ(), r.Env...)
	c.Stdout = agentOutput{server: s, id: r.ID}
	c.Stderr = agentOutput{server: s, id: r.ID, isStderr: true}
	end := agentReply{ID: r.ID, End: true}
	err := runProcess(ctx, nil, c, bytes.NewReader(r.Stdin))
	// A command that did not start gets the exit status that a shell would give it.
	switch {
	case c.ProcessState != nil:
		end.Code = exitCode(c.ProcessState)
	case errors.Is(err, exec.ErrNotFound), errors.Is(err, fs.ErrNotExist):
		end.Code = 127
		end.Err = fmt.Appendf(nil, "%s: not found\n", r.Args[0])
	default:
		end.Code = 126
		end.Err = fmt.Appendln(nil, err)
	}
	s.reply(end)
}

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

// ServeAgent serves the requests of an Agent until in is closed. Running commands then
// continue, as after a broken connection.
func ServeAgent(in io.Reader, out io.Writer) error {
	s := &agentServer{out: out, running: map[uint64]context.CancelFunc{}}
	lines := bufio.NewScanner(in)
	lines.Buffer(make([]byte, 0, 64<<10), 4*maxAgentPayload)
	for lines.Scan() {
		var r agentRequest
		if err := json.Unmarshal(lines.Bytes(), &r); err != nil {
			return fmt.Errorf("request: %w", err)
		}
		s.mu.Lock()
		cancel := s.running[r.ID]
		if len(r.Args) > 0 {
			var ctx context.Context
			ctx, s.running[r.ID] = context.WithCancel(context.Background())
			go s.run(ctx, r) // ends with the command; the process may end before
		}
		s.mu.Unlock()
		if cancel != nil {
			cancel()
		} else if len(r.Args) == 0 {
			s.reply(agentReply{ID: r.ID, End: true})
		}
	}
	return lines.Err()
}

// agentServer is one run of ServeAgent.
type agentServer struct {
	mu      sync.Mutex // guards the rest
	out     io.Writer
	running map[uint64]context.CancelFunc
}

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

// agentOutput sends output in chunks that fit into a line.
type agentOutput struct {
	s   *agentServer
	id  uint64
	err bool
}

// Write never fails: the command must not notice that the reader is gone.
func (o agentOutput) Write(p []byte) (int, error) {
	for rest := p; len(rest) > 0; {
		part := rest[:min(len(rest), maxLine/2)]
		rest = rest[len(part):]
		r := agentReply{ID: o.id, Out: part}
		if o.err {
			r = agentReply{ID: o.id, Err: part}
		}
		o.s.reply(r)
	}
	return len(p), nil
}

// run runs a command, and sends its output and its exit status.
func (s *agentServer) run(ctx context.Context, r agentRequest) {
	c := exec.Command(r.Args[0], r.Args[1:]...)
	c.Env = append(os.Environ(), r.Env...)
	c.Stdout, c.Stderr = agentOutput{s, r.ID, false}, agentOutput{s, r.ID, true}
	end := agentReply{ID: r.ID, End: true}
	switch err := runProcess(ctx, nil, c, bytes.NewReader(r.Stdin)); {
	case c.ProcessState != nil:
		end.Code = exitCode(c.ProcessState)
	case errors.Is(err, exec.ErrNotFound), errors.Is(err, fs.ErrNotExist):
		end.Code, end.Err = 127, fmt.Appendf(nil, "%s: not found\n", r.Args[0]) // as in a shell
	default:
		end.Code, end.Err = 126, fmt.Appendln(nil, err)
	}
	s.reply(end)
}

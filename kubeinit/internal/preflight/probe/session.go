package probe

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"

	"github.com/planetmesh/planetmesh/kubeinit/internal/host"
)

// Session is the coordinator's end of one agent. Nothing that the agent does or
// leaves undone keeps a caller longer than its context says.
type Session struct {
	lines  chan []byte   // to the agent
	ended  chan struct{} // closed when the agent has ended
	cancel context.CancelFunc

	mu      sync.Mutex // guards the rest
	next    uint64
	waiting map[uint64]chan Reply
	err     error // why the session ended, or shall end
	noises  int
	last    string // the last line that was not a reply
}

// StartSession runs the agent on a host. It ends with ctx, or with Close.
func StartSession(ctx context.Context, h host.Host, args []string, work *sync.WaitGroup) *Session {
	ctx, cancel := context.WithCancel(ctx)
	s := &Session{
		lines: make(chan []byte, maxRunning), ended: make(chan struct{}), cancel: cancel, waiting: make(map[uint64]chan Reply),
	}
	in, w := io.Pipe()
	work.Go(func() { s.feed(ctx, w) }) // ends with ctx
	work.Go(func() {                   // ends with the agent, or with ctx
		defer close(s.ended)
		defer cancel()
		// Little is kept of the output: it comes line by line.
		_, err := h.Run(ctx, host.Command{Args: args, Stdin: in, Output: s.handleLine, Limit: 4096})
		in.Close() //nolint:errcheck // ends feed's write
		if err == nil {
			err = errors.New("the agent exited")
		}
		s.fail(err)
	})
	return s
}

// feed writes requests. The agent may be slow to read, or never do.
func (s *Session) feed(ctx context.Context, w *io.PipeWriter) {
	defer w.Close() //nolint:errcheck // never fails
	stop := context.AfterFunc(ctx, func() { w.Close() })
	defer stop()
	for {
		select {
		case line := <-s.lines:
			if _, err := w.Write(line); err != nil {
				return
			}
		case <-ctx.Done():
			return
		}
	}
}

// maxNoise is how many lines may come beside the replies, such as the
// warnings of sudo.
const maxNoise = 100

// handleLine processes an output line of the agent or of its login shell. A malformed reply ends the session, and
// so do too many other lines. A reply without a pending request is dropped.
func (s *Session) handleLine(line string) {
	if !strings.HasPrefix(line, "{") && len(line) <= MaxLine && s.noise(line) {
		return
	}
	r, err := parseReply([]byte(line))
	if err != nil {
		s.fail(fmt.Errorf("%w: %.80q", err, line))
		s.cancel()
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if c := s.waiting[r.ID]; c != nil {
		delete(s.waiting, r.ID)
		c <- r // has room for one
	}
}

// noise stores a line that is not a reply. It returns false after maxNoise such lines.
func (s *Session) noise(line string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.noises++
	s.last = fmt.Sprintf("%.200s", line)
	return s.noises <= maxNoise
}

// fail keeps the first reason.
func (s *Session) fail(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.err == nil {
		s.err = err
	}
}

func (s *Session) reason() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.last != "" && s.err != nil {
		return fmt.Errorf("%w; the host reports %q", s.err, s.last)
	}
	return s.err
}

// Call asks the agent and waits for its answer.
func (s *Session) Call(ctx context.Context, r Request) (Reply, error) {
	answer := make(chan Reply, 1)
	s.mu.Lock()
	s.next++
	r.Version, r.ID = protocolVersion, s.next
	s.waiting[r.ID] = answer
	s.mu.Unlock()
	defer func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.waiting, r.ID)
	}()
	line, err := json.Marshal(r)
	if err != nil {
		return Reply{}, err
	}
	select {
	case s.lines <- append(line, '\n'):
	case <-s.ended:
		return Reply{}, s.reason()
	case <-ctx.Done():
		return Reply{}, s.silent()
	}
	select {
	case got := <-answer:
		if got.Error != "" {
			return Reply{}, fmt.Errorf("%.200s", got.Error)
		}
		return got, nil
	case <-s.ended:
		return Reply{}, s.reason()
	case <-ctx.Done():
		return Reply{}, s.silent()
	}
}

// silent is errSilent with what was said instead.
func (s *Session) silent() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.last == "" {
		return errSilent
	}
	return fmt.Errorf("%w; the host reports %q", errSilent, s.last)
}

var errSilent = errors.New("the agent did not answer in time")

// Close closes the agent's standard input and kills it if it stays.
func (s *Session) Close() { s.cancel() }

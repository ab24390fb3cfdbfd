package probe

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"sync"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
)

// session is the coordinator's end of one agent. Nothing that the agent does or
// leaves undone keeps a caller longer than its context says.
type session struct {
	*host.Coprocess

	mu      sync.Mutex // guards the rest
	next    uint64
	waiting map[uint64]chan Reply
	err     error // why the coordinator has stopped the agent
	noises  int
	last    string // the last line that was not a reply
}

// startSession runs the agent on a host, until Stop is called.
func startSession(ctx context.Context, h host.Host, args []string) *session {
	s := &session{waiting: make(map[uint64]chan Reply)}
	s.mu.Lock() // handleLine may stop the coprocess
	defer s.mu.Unlock()
	// Little is kept of the output: it comes line by line.
	s.Coprocess = host.StartCoprocess(context.WithoutCancel(ctx), h, host.Command{Args: args, Output: s.handleLine, Limit: 4096})
	return s
}

// maxNoise is how many lines may come beside the replies, such as the
// warnings of sudo.
const maxNoise = 100

// handleLine processes an output line of the agent or of its login shell. A malformed reply ends the session, and
// so do too many other lines. A reply without a pending request is dropped.
func (s *session) handleLine(line string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !strings.HasPrefix(line, "{") && len(line) <= MaxLine {
		s.last = fmt.Sprintf("%.200s", line)
		if s.noises++; s.noises <= maxNoise {
			return
		}
	}
	r, err := parseReply([]byte(line))
	if c := s.waiting[r.ID]; c != nil {
		delete(s.waiting, r.ID)
		c <- r // has room for one
	}
	if err != nil && s.err == nil {
		s.err = fmt.Errorf("%w: %.80q", err, line)
		s.Stop()
	}
}

// call sends a request and waits for its reply.
func (s *session) call(ctx context.Context, r Request) (Reply, error) {
	answer := make(chan Reply, 1)
	s.mu.Lock()
	s.next++
	r.Version, r.ID = protocolVersion, s.next
	s.waiting[r.ID] = answer
	s.mu.Unlock()
	line, err := json.Marshal(r)
	if err != nil {
		return Reply{}, err
	}
	_ = s.Send(ctx, line) // the causes of its errors also end the wait below
	select {
	case got := <-answer:
		if got.Error != "" {
			return Reply{}, fmt.Errorf("%.200s", got.Error)
		}
		return got, nil
	case <-s.Done():
		return Reply{}, s.explain(s.Wait())
	case <-ctx.Done():
		return Reply{}, s.explain(errSilent)
	}
}

// explain returns why a request got no reply, with the last other output of the host.
func (s *session) explain(err error) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err = cmp.Or(s.err, err); s.last != "" {
		return fmt.Errorf("%w; the host reports %q", err, s.last)
	}
	return err
}

var errSilent = errors.New("the agent did not answer in time")

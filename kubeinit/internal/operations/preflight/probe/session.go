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

// session is the coordinator's connection to one agent. It matches replies to requests by their IDs. Whatever the agent
// does or fails to do, a call returns when its context ends.
type session struct {
	*host.Coprocess

	mu            sync.Mutex            // guards the rest
	lastID        uint64                // the ID of the latest request
	waiting       map[uint64]chan Reply // the pending requests, by ID
	err           error                 // why the coordinator has stopped the agent
	otherLines    int                   // the number of lines that were not replies
	lastOtherLine string                // the last line that was not a reply
}

// startSession runs the agent on a host, until Stop is called.
func startSession(ctx context.Context, h host.Host, args []string) *session {
	s := &session{waiting: make(map[uint64]chan Reply)}
	s.mu.Lock() // handleLine may call Stop, and so must wait until s.Coprocess is set.
	defer s.mu.Unlock()
	// The limit on the stored output is low, because handleLine gets every line anyway.
	s.Coprocess = host.StartCoprocess(context.WithoutCancel(ctx), h, host.Command{Args: args, Output: s.handleLine, Limit: 4096})
	return s
}

// maxOtherLines limits the output lines that are not replies, such as the warnings of sudo.
const maxOtherLines = 100

// handleLine processes an output line of the agent or of its login shell. A malformed reply ends the session, and
// so do too many other lines. A reply without a pending request is dropped.
func (s *session) handleLine(line string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !strings.HasPrefix(line, "{") && len(line) <= MaxLine {
		s.lastOtherLine = fmt.Sprintf("%.200s", line)
		s.otherLines++
		if s.otherLines <= maxOtherLines {
			return
		}
		// Beyond the limit, the line counts as a malformed reply.
	}
	// After an error, r.ID is 0, which no request has.
	r, err := parseReply([]byte(line))
	if c := s.waiting[r.ID]; c != nil {
		delete(s.waiting, r.ID)
		c <- r // The channel has room for one reply, so this does not block.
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
	s.lastID++
	r.Version, r.ID = protocolVersion, s.lastID
	s.waiting[r.ID] = answer
	s.mu.Unlock()
	line, err := json.Marshal(r)
	if err != nil {
		return Reply{}, err
	}
	_ = s.Send(ctx, line) // Send fails if the agent or ctx has ended, and the select below reports both cases.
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

// explain returns why a request got no reply: the reason for which the coordinator stopped the agent, or else err. It
// adds the last output line that was not a reply.
func (s *session) explain(err error) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	err = cmp.Or(s.err, err)
	if s.lastOtherLine != "" {
		return fmt.Errorf("%w; the host reports %q", err, s.lastOtherLine)
	}
	return err
}

var errSilent = errors.New("the agent did not answer in time")

package live

import (
	"context"
	"crypto/rand"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/planetmesh/planetmesh/testbed/plugin/backend"
)

// counter is a run that has every pod, and counts the requests.
type counter struct {
	backend.Inspector
	requests atomic.Int32
}

func (c *counter) HasPod(string) error {
	c.requests.Add(1)
	return nil
}

// newServer returns a server that accepts a user.
func newServer(t *testing.T, user int) (*Server, Experiment) {
	e := Experiment{"test", rand.Text(), os.Geteuid()}
	s, err := listen(prefix(strconv.Itoa(e.user))+e.String(), user, nil)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = s.Close() })
	return s, e
}

func TestBothEndsRefuseAnotherUser(t *testing.T) {
	self := os.Geteuid()
	for _, users := range [][2]int{{self, self}, {self + 1, self}, {self, self + 1}} {
		s, e := newServer(t, users[0])
		run := new(counter)
		s.Attach(Run{Inspector: run})
		e.user = users[1]
		_, err := e.Call(t.Context(), Request{Operation: Find})
		if same := users[0] == users[1]; same != (err == nil) || same != (run.requests.Load() == 1) {
			t.Errorf("the server expects %d and the client %d: %d requests, %v", users[0], users[1], run.requests.Load(), err)
		}
	}
}

func TestMeasuredExperimentTakesNoEventsAndNoInvalidRequests(t *testing.T) {
	s, e := newServer(t, os.Geteuid())
	if !slices.Contains(List(), e) {
		t.Errorf("%v lacks %v", List(), e)
	}
	expect := func(o Operation, want string) {
		t.Helper()
		if _, err := e.Call(context.Background(), Request{Operation: o}); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v; want %q", o, err, want)
		}
	}
	detach := s.Attach(Run{Inspector: new(counter)})
	expect(Fire, "being measured")
	expect(Down, "being measured")
	expect(Logs, "invalid request")
	expect("unknown", "another release")
	detach()
	expect(Find, "between its runs")
}

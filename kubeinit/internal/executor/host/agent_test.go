package host

import (
	"context"
	"errors"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
)

// agentVariable makes the test binary the program that Agent need.
const agentVariable = "KUBEINIT_TEST_AGENT"

func TestMain(m *testing.M) {
	if os.Getenv(agentVariable) != "" {
		if err := ServeAgent(os.Stdin, os.Stdout); err != nil {
			os.Exit(1)
		}
		os.Exit(0)
	}
	os.Exit(m.Run())
}

// mustStartAgent gives a host the test binary as its agent.
func mustStartAgent(t *testing.T, h Host) *Agent {
	t.Helper()
	own, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	Login(t.Context(), slices.Values([]Host{h}))
	lent, ok := StartAgent(t.Context(), h, []string{"env", agentVariable + "=1", own}).(*Agent)
	if !ok {
		t.Fatal("the program does not begin")
	}
	t.Cleanup(func() {
		if err := lent.Close(); err != nil {
			t.Error(err)
		}
	})
	return lent
}

func TestHostWithoutTheProgramIsAsItWas(t *testing.T) {
	t.Parallel()
	h := open(t, newSite(t).config())
	for _, args := range [][]string{{"no-such-program-here"}, {"false"}, {"cat"}} {
		limit := testwait.Deadline
		if args[0] == "cat" { // cat neither greets nor exits
			limit = 200 * time.Millisecond
		}
		ctx, cancel := context.WithTimeout(t.Context(), limit)
		if got := StartAgent(ctx, h, args); got != Host(h) {
			t.Errorf("%q starts an agent", args)
		}
		cancel()
	}
}

func TestWorkGoesOnWithoutTheProgram(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	h := mustStartAgent(t, open(t, s.config()))
	name := t.TempDir() + "/f"
	if err := h.WriteFile(t.Context(), name, []byte("one"), 0o600); err != nil {
		t.Fatal(err)
	}
	ended := make(chan error, 1)
	begun := make(chan struct{})
	go func() { // ends with the connection
		_, err := h.Run(t.Context(), Command{Args: []string{"sh", "-c", "echo begun; until [ -e " + name + ".go ]; do sleep 0.05; done; echo late > " + name + ".late"}, Output: func(string) { close(begun) }})
		ended <- err
	}()
	<-begun
	s.server.drop()
	if err := <-ended; !errors.Is(err, ErrLost) {
		t.Errorf("a command whose connection broke: %v, want ErrLost", err)
	}
	if got, err := h.ReadFile(t.Context(), name); err != nil || string(got) != "one" {
		t.Errorf("read over a new connection: %q, %v", got, err)
	}
	if _, err := h.Run(testwait.Context(t), Command{Args: []string{"sh", "-c", ": >" + name + ".go; until [ -e " + name + ".late ]; do sleep 0.1; done"}}); err != nil {
		t.Errorf("the command does not go on: %v", err)
	}
}

func TestFileIsWrittenAgainIfTheAgentExitsMeanwhile(t *testing.T) {
	t.Parallel()
	// This agent answers the first request, and exits after it has read the second.
	h := StartAgent(t.Context(), open(t, newSite(t).config()), []string{"sh", "-c", `read -r _; echo '{"id":1,"end":true}'; read -r _`})
	if _, started := h.(*Agent); !started {
		t.Fatal("the agent does not start")
	}
	name := t.TempDir() + "/f"
	if err := h.WriteFile(t.Context(), name, []byte("one"), 0o600); err != nil {
		t.Fatal(err)
	}
	if got, err := os.ReadFile(name); err != nil || string(got) != "one" {
		t.Errorf("the file has %q, %v", got, err)
	}
}

func TestSecretsOfAgentAreInNoError(t *testing.T) {
	t.Parallel()
	h := mustStartAgent(t, open(t, newSite(t).config()))
	_, err := h.Run(t.Context(), Command{Args: []string{"sh", "-c", "cat; exit 5"}, Stdin: strings.NewReader("hidden"), Secret: true})
	if err == nil || strings.Contains(err.Error(), "hidden") {
		t.Errorf("error %v, want one without the output", err)
	}
}

package main

import (
	"os"
	"slices"
	"testing"
	"testing/fstest"
)

var sample = fstest.MapFS{
	"server/server.go": {Data: []byte(`package server
import (
	"net"
	"time"
)
type Server struct{}
func New() *Server { return new(Server) }
func (*Server) Serve() { net.Listen("tcp", "127.0.0.1:0") }
func Parse(text string) net.IP { return net.ParseIP(text) }
func Wait() { time.Sleep(time.Second) }
`)},
	"server/server_test.go": {Data: []byte(`package server
import (
	run "os/exec"
	"testing"
	"testing/synctest"
)
func inBubble(t *testing.T, f func(*testing.T)) { synctest.Test(t, f) }
func TestMain(m *testing.M) { run.Command("true") }
func TestPure(t *testing.T) { Parse("::1"); t.Wait() }
func TestRealMethod(t *testing.T) { New().Serve() }
func TestRealProcess(t *testing.T) { run.Command("true") }
func TestVirtual(t *testing.T) { inBubble(t, func(*testing.T) { Wait() }) }
func TestRealBesideVirtual(t *testing.T) { inBubble(t, func(*testing.T) {}); Wait() }
`)},
	"server/example_test.go": {Data: []byte(`package server_test
import "` + importPrefix + `server"
func ExampleWait() { server.Wait() }
func ExampleParse() { server.Parse("::1") }
`)},
	"server/tagged_test.go": {Data: []byte(`//go:build integration

package server
func TestTagged(t *testing.T) { Wait() }
`)},
}

func TestOnlyTestsThatReachTheRealWorldAreRepeated(t *testing.T) {
	root := t.TempDir()
	if err := os.CopyFS(root, sample); err != nil {
		t.Fatal(err)
	}
	for tag, want := range map[string][]string{
		"":            {"ExampleWait", "TestRealBesideVirtual", "TestRealMethod", "TestRealProcess"},
		"integration": {"TestTagged"},
	} {
		if got, err := newSource(root, tag).realTests("server"); err != nil || !slices.Equal(got, want) {
			t.Errorf("with the tag %q: %q, %v; want %q", tag, got, err, want)
		}
	}
}

func TestTestsOfThePortAreRepeated(t *testing.T) {
	tests, err := newSource("../..", "").realTests("overlay/internal/datapath/link")
	if err != nil || !slices.Contains(tests, "TestReplayedProbeDoesNotMoveSource") {
		t.Errorf("a test with loopback sockets is missing from %q: %v", tests, err)
	}
}

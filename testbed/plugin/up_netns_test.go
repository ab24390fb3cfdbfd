//go:build integration

package plugin

import (
	"context"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/testbed/plugin/results"
)

// newLiveResearcher returns a researcher whose experiment has a name of its own, because all tests run as one user.
func newLiveResearcher(t *testing.T, job string) (r researcher, name string) {
	name = "t" + results.NewID()
	r = newResearcher(t, strings.ReplaceAll(current("")+job, "name: test", "name: "+name))
	t.Cleanup(func() { // the contexts of the test have ended
		cmd := r.commandWithin(context.Background(), "planet", "down", "-e", name)
		_ = cmd.Run() // the test may have ended the experiment
	})
	return r, name
}

func neverReady(job string) string {
	return strings.Replace(job, "{name: app, image", "{name: app, readinessProbe: {tcpSocket: {port: 1}}, image", 1)
}

func TestLocalUpKeepsAPodThatCrashesForAShellAndAStart(t *testing.T) {
	const script = "test -e /outputs/repaired && exec sleep 600; echo unknown flag; exit 2"
	for _, policy := range []string{"Never", "OnFailure"} {
		t.Run(policy, func(t *testing.T) {
			r, name := newLiveResearcher(t, neverReady(hostJob(1, policy, script)))
			r.planet(3, "up test.yaml", "| unknown flag", "exited with code 2", "has crashed in app-0")
			r.planet(0, "exec -e "+name+" app-0 -- touch /outputs/repaired")
			r.planet(0, "event -e "+name+" start app-0", "start app-0")
			testwait.True(t, "the program runs", func() bool {
				return r.command("planet", "exec", "-e", name, "app-0", "--", "busybox", "pidof", "sleep").Run() == nil
			})
			r.planet(1, "event -e "+name+" partition app", "would separate no pods")
			r.planet(0, "down -e "+name)
		})
	}
}

func TestLocalUpThatIsKilledWhileItWaitsLeavesNothing(t *testing.T) {
	r, name := newLiveResearcher(t, neverReady(hostJob(1, "Never", "sleep 600")))
	listens := func() bool {
		sockets, _ := os.ReadFile("/proc/net/unix")
		return slices.ContainsFunc(strings.Fields(string(sockets)), func(field string) bool { return strings.HasSuffix(field, name+"/up") })
	}
	cmd := r.command("planet", "up", "test.yaml")
	must(t, cmd.Start())
	testwait.True(t, "the experiment has started", listens)
	must(t, cmd.Process.Kill())
	_ = cmd.Wait() // the signal is its error
	testwait.True(t, "the experiment has ended", func() bool { return !listens() })
}

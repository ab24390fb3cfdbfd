//go:build integration

package meshlab_test

import (
	"strconv"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
)

// A single packet costs a read, a write, and a read that finds nothing. The waits of Go's scheduler depend on the
// machine's load, so the test counts only the calls that move packets. Load only makes batches, which need fewer calls.
func TestSystemCallsForASparsePacket(t *testing.T) {
	t.Parallel()
	const (
		pings          = 1000
		callsPerPacket = 3
		controlCalls   = pings * 3 / 4 // for probes and gossip; one more call in one direction exceeds this
	)
	lab := newPods(t)
	ctx := testwait.Context(t)
	mustRun(t, lab, "master01", "ping", "-c1", "-w30", "192.168.20.1")
	pid := mustRun(t, lab, "gw10", "sh", "-c", "exec pgrep --ns $$ --nslist net --oldest meshd") // in the laboratory's PID namespace
	strace, err := lab.World().Host("gw10").Start(ctx, "strace", "--follow-forks", "--summary-only", "--summary-columns=calls,name",
		"--trace=read,readv,writev,recvmmsg,sendmmsg", "--attach", strings.TrimSpace(pid))
	if err != nil {
		t.Fatal(err)
	}
	if err := strace.WaitLog(ctx, "attached"); err != nil {
		t.Fatal(err)
	}
	mustRun(t, lab, "master01", "ping", "-q", "-i", "0.002", "-c", strconv.Itoa(pings), "192.168.20.1")
	_ = strace.Stop(ctx) // strace prints the summary, and then dies of the signal
	words := strings.Fields(strace.Log())
	calls, err := strconv.Atoi(words[len(words)-2]) // the last line is "N total"
	if limit := 2*pings*callsPerPacket + controlCalls; err != nil || calls < pings/10 || calls > limit {
		t.Errorf("%d pings took %d system calls, want %d to %d: %v", pings, calls, pings/10, limit, err)
	}
	t.Log(strace.Log())
}

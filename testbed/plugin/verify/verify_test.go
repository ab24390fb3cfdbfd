package verify

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/testbed/plugin/kubectl"
)

// fakeCluster answers the commands of the self-test. Its zero value has a working pod network that loses all probes.
type fakeCluster struct {
	direct, service time.Duration
	rollout         error
	problem, event  string
	created         string
	exists          bool
}

func (c *fakeCluster) Run(_ context.Context, stdin io.Reader, out io.Writer, args ...string) (string, error) {
	const pod = `{"spec": {"nodeName": %q}, "status": {"podIP": "192.0.2.1", "conditions": [{"type": "Ready", "status": "True"}]}}`
	command := strings.Join(args, " ")
	switch has := func(text string) bool { return strings.Contains(command, text) }; {
	case has("config view"):
		fmt.Fprint(out, `{"clusters": [{}], "contexts": [{}]}`)
	case has("rollout"):
		return "", c.rollout
	case has(" create "):
		text, _ := io.ReadAll(stdin)
		c.created, c.exists = c.created+string(text), true
	case has(" delete "):
		c.exists = false
	case has("/pods?"):
		fmt.Fprintf(out, `{"items": [`+pod+`,`+pod+`]}`, "a", "b")
	case has("/events?"):
		fmt.Fprintf(out, `{"items": [{"message": %q}]}`, c.event)
	case has("/planets/"):
		fmt.Fprintf(out, `{"status": {"state": %q, "message": %q}}`, cmp.Or(map[string]string{"": "Active"}[c.problem], "Degraded"), c.problem)
	case has("/services/"):
		fmt.Fprint(out, `{"spec": {"clusterIP": "192.0.2.2"}}`)
	case has("probe 192.0.2.1"):
		fmt.Fprintf(out, "192.0.2.1,1,%d\n", c.direct.Microseconds())
	case has("probe 192.0.2.2"):
		fmt.Fprintf(out, "192.0.2.2,1,%d\n", c.service.Microseconds())
	}
	return "", nil
}

func TestFailuresNameTheirCauseAndLeaveNothing(t *testing.T) {
	timedOut := errors.New("timed out")
	for want, c := range map[string]*fakeCluster{
		"":                     {direct: target, service: target},
		"drops UDP port 17947": {},
		"bypass the agents":    {direct: time.Millisecond},
		"lack CPU time":        {direct: 2 * target},
		"check kube-proxy":     {direct: target},
		"without conntrack":    {direct: target, service: target / 2},
		"allow ICMP":           {problem: "node a: cannot measure the real path: no reply"},
		"containerd or CRI-O":  {problem: "node a: pod x: no network namespace has its address in /run/netns"},
		"load the image":       {rollout: timedOut, event: `Failed to pull image "x"`},
		"--any-node":           {rollout: timedOut, event: "0/2 nodes are available"},
	} {
		synctest.Test(t, func(t *testing.T) {
			client, err := kubectl.Open(t.Context(), c, kubectl.Options{}, io.Discard)
			if err == nil {
				err = Test{Client: client, Image: "agent", Timeout: time.Minute, Progress: io.Discard}.Run(t.Context())
			}
			hinted, _ := errors.AsType[*cli.Error](err)
			if want == "" && err != nil || want != "" && (hinted == nil || !strings.Contains(hinted.Hint, want)) || c.exists {
				t.Errorf("got %v with %#v, objects left: %t; want the hint %q", err, hinted, c.exists, want)
			}
			if c.rollout == nil && (!strings.Contains(c.created, `nodeName: "a"`) || !strings.Contains(c.created, `nodeName: "b"`)) {
				t.Errorf("want a pod on each node, got %s", c.created)
			}
		})
	}
}

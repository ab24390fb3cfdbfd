package command

import (
	"encoding/json"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// serveIssuer serves the control socket of an issuer that signs everything and reports a policy, and returns its run directory.
func serveIssuer(t *testing.T, rtt time.Duration, policy func() core.Policy) string {
	var s ctl.Status
	s.Self.Issuer = true
	s.Peers = []core.PeerStatus{{Gateway: "gw-lima", State: core.PeerUp, RTT: rtt}}
	var plan core.FilePlan
	plan.Signs = true
	return serveSocket(t, func(w http.ResponseWriter, r *http.Request) {
		answers := map[string]any{"GET /v1/status": s, "GET /v1/policy": policy(), "POST /v1/file": plan}
		_ = json.NewEncoder(w).Encode(answers[r.Method+" "+r.URL.Path]) // the command reports a broken answer
	})
}

func TestNewRulesFailWhileARunningGatewaySkipsThem(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	const rule = "deny from any to any tcp 23"
	lima := []string{"gw-lima"}
	for name, tt := range map[string]struct {
		policy core.Policy
		want   string
		slow   bool // the gateway has an RTT of 3 s, and accepts the policy only after rolloutWait
	}{
		"enforced": {core.Policy{}, "", false},
		"no ACL":   {core.Policy{Unenforced: lima}, "connections that the rules deny pass there: gw-lima", false},
		"refused":  {core.Policy{Differing: lima}, "these running gateways have not accepted it: gw-lima", false},
		"down":     {core.Policy{Differing: lima, Down: lima}, "", false},
		"slow":     {core.Policy{Differing: lima}, "", true},
	} {
		for command, input := range map[string]string{
			"policy set": rule,
			"apply": "organisation: acme\ndefault: deny\nissuers: [{gateway: gw-zurich}]\nacl: " + rule + "\n" +
				"sites: [{name: zurich, gateways: [{name: gw-zurich}]}]\n",
		} {
			t.Run(name+", "+command, func(t *testing.T) {
				t.Parallel()
				began, rtt := time.Now(), time.Millisecond
				if tt.slow {
					rtt = 3 * time.Second
				}
				run := serveIssuer(t, rtt, func() core.Policy {
					if tt.slow && time.Since(began) > rolloutWait+2*time.Second {
						return core.Policy{}
					}
					return tt.policy
				})
				root := newRoot()
				root.SetArgs(append(strings.Fields(command), "-", "--yes", "--run", run))
				root.SetIn(strings.NewReader(input))
				root.SetOut(io.Discard)
				root.SetErr(io.Discard)
				err := root.ExecuteContext(t.Context())
				if (err == nil) != (tt.want == "") || (err != nil && !strings.Contains(err.Error(), tt.want)) {
					t.Errorf("got %v, want %q", err, tt.want)
				}
			})
		}
	}
}

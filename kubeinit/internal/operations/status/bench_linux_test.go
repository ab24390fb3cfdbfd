package status

import (
	"context"
	"fmt"
	"io"
	"io/fs"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/benchtest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host/hosttest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/check"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/preflighttest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/probe"
)

// BenchmarkKubeinit runs what check and status do once they have logged in. The hosts are simulated, and their probes take no time.
func BenchmarkKubeinit(b *testing.B) {
	for _, nodes := range []int{5, 50} {
		measure := func(run func(testing.TB, Config)) func(*testing.B) {
			return func(b *testing.B) {
				benchtest.Measure(b, func() func() {
					c := distantCluster(b, nodes)
					return func() { run(b, c) }
				})
			}
		}
		hosts := nodes + 1 // with the load balancer
		b.Run(fmt.Sprint("pairs=", hosts*(hosts-1)/2, "/kubeinit check"), measure(runCheck))
		b.Run(fmt.Sprint("nodes=", nodes, "/kubeinit status"), measure(runStatus))
	}
}

func runCheck(t testing.TB, c Config) {
	agent := func(string) []string { return []string{"kubeinit", "agent", "probe"} }
	r, err := preflight.Run(t.Context(), c.Inventory, c.Hosts, preflight.Options{Agent: agent})
	if err != nil || len(r.Pairs) == 0 || slices.ContainsFunc(r.Pairs, func(p preflight.Pair) bool { return p.Error != "" }) {
		t.Fatalf("%v: %.1000s", err, fmt.Sprint(r.Pairs))
	}
	if err := preflight.Render(io.Discard, &r, c.Inventory, preflight.Findings(&r, c.Inventory), false); err != nil {
		t.Fatal(err)
	}
}

func runStatus(t testing.TB, c Config) {
	state, err := Read(t.Context(), c)
	skipped := slices.ContainsFunc(state.Findings, func(f preflight.Finding) bool { return f.ID == check.NotChecked })
	if err != nil || state.Problem != "" || skipped {
		t.Fatalf("%v, %q: %+v", err, state.Problem, state.Findings)
	}
}

// sshRTT is how long each operation on a host takes besides its work.
const sshRTT = 20 * time.Millisecond

// distantCluster is the reference cluster with a number of nodes, of which three are control planes. No gateway runs meshd.
func distantCluster(t testing.TB, nodes int) Config {
	s := healthyWith(t, func(inv *inventory.Inventory) {
		inv.Hosts = slices.DeleteFunc(inv.Hosts, func(h inventory.Host) bool { return h.IsNode() && !h.IsControlPlane() })
		for i := range nodes - 3 {
			site := 20 + 10*(i%2)
			inv.Hosts = append(inv.Hosts, inventory.Host{
				Name: fmt.Sprintf("node%02d", i+1), Site: fmt.Sprint("site", site), Roles: []inventory.Role{inventory.Worker},
				NodeIP: netip.AddrFrom4([4]byte{192, 168, byte(site), byte(101 + i)}),
			})
		}
	})
	s.on("kubectl * get nodes -o json", `{"items":[`+strings.Join(s.nodes, ",")+`]}`)
	for name, h := range s.Hosts {
		h.(*hosttest.Fake).OnOutput("sh -s", preflighttest.CleanFacts(s.Inventory.Host(name)))
		h.(*hosttest.Fake).OnLines("* agent probe", preflighttest.Agent(answerProbe))
		s.Hosts[name] = distantHost{h}
	}
	return s.Config
}

func answerProbe(r probe.Request, reply *probe.Reply) {
	reply.Count = &probe.CountResult{Received: reply.Echo.Sent}
	reply.Size = &probe.SizeResult{MTU: 1420, Assumed: 1420, Link: 1500}
	if r.Setup != nil {
		reply.Ready.Listening = r.Setup.Ports
	}
	if r.Connect != nil {
		for _, port := range r.Connect.Ports {
			reply.Ports = append(reply.Ports, probe.PortCheck{Port: port, State: probe.PortOpen, Agent: true})
		}
	}
}

// distantHost adds sshRTT to the operations that check and status use.
type distantHost struct{ host.Host }

func (h distantHost) Run(ctx context.Context, c host.Command) (host.Output, error) {
	time.Sleep(sshRTT)
	return h.Host.Run(ctx, c)
}

func (h distantHost) ReadFile(ctx context.Context, path string) ([]byte, error) {
	time.Sleep(sshRTT)
	return h.Host.ReadFile(ctx, path)
}

func (h distantHost) Stat(ctx context.Context, path string) (host.Info, error) {
	time.Sleep(sshRTT)
	return h.Host.Stat(ctx, path)
}

func (h distantHost) Upload(ctx context.Context, path string, r io.Reader, size int64, mode fs.FileMode) error {
	time.Sleep(sshRTT)
	return h.Host.Upload(ctx, path, r, size, mode)
}

func (h distantHost) Remove(ctx context.Context, path string) error {
	time.Sleep(sshRTT)
	return h.Host.Remove(ctx, path)
}

func TestStatusNeedsNoMoreRoundTripsForMoreNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		roundTrips := func(nodes int) int {
			c, began := distantCluster(t, nodes), time.Now()
			runStatus(t, c)
			return int(time.Since(began) / sshRTT)
		}
		if few, many := roundTrips(5), roundTrips(20); many > few {
			t.Errorf("%d round trips for 20 nodes, and %d for 5", many, few)
		}
	})
}

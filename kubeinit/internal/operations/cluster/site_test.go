package cluster

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host/hosttest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/plan"
	"github.com/planetmesh/planetmesh/kubeinit/internal/output/ui"
)

// site is three control planes and a worker in memory, with their inventory.
type site struct {
	t     *testing.T
	file  string
	inv   *inventory.Inventory
	fakes map[string]*hosttest.Fake
	hosts map[string]host.Host
}

func newSite(t *testing.T, version string) *site {
	t.Helper()
	s := &site{t: t, file: filepath.Join(t.TempDir(), "cluster.yaml"), fakes: map[string]*hosttest.Fake{}, hosts: map[string]host.Host{}}
	text := fmt.Sprintf(`cluster: {name: planet, version: %q}
sites: [{name: a, prefixes: [192.168.10.0/24], mesh: none}]
hosts:
  - {name: m1, site: a, nodeIP: 192.168.10.1, roles: [control-plane], ssh: {address: 127.0.0.1, port: 1}}
  - {name: m2, site: a, nodeIP: 192.168.10.2, roles: [control-plane], ssh: {address: 127.0.0.1, port: 2}}
  - {name: m3, site: a, nodeIP: 192.168.10.3, roles: [control-plane], ssh: {address: 127.0.0.1, port: 3}}
  - {name: n1, site: a, nodeIP: 192.168.10.11, roles: [worker], ssh: {address: 127.0.0.1, port: 4}}
`, version)
	if err := os.WriteFile(s.file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	var err error
	if s.inv, err = ReadInventory(s.file); err != nil {
		t.Fatal(err)
	}
	for _, h := range s.inv.Hosts {
		s.fakes[h.Name] = hosttest.NewFake(h.Name)
		s.hosts[h.Name] = s.fakes[h.Name]
	}
	return s
}

// write writes a file on hosts.
func (s *site) write(path, text string, names ...string) {
	s.t.Helper()
	for _, name := range names {
		if err := s.fakes[name].WriteFile(s.t.Context(), path, []byte(text), 0o600); err != nil {
			s.t.Fatal(err)
		}
	}
}

func (s *site) decide() plan.Decisions {
	s.t.Helper()
	o := plan.Observed{Hosts: map[string]plan.HostFacts{}}
	for i, h := range s.inv.Hosts {
		o.Hosts[h.Name] = plan.HostFacts{Kubernetes: s.inv.Cluster.Version + ".2"}
		for _, other := range s.inv.Hosts[i+1:] {
			o.Pairs = append(o.Pairs, plan.Pair{From: h.Name, To: other.Name, P50: 2 * time.Millisecond, P99: 3 * time.Millisecond, Probes: 200, MTU: 1420})
		}
	}
	d, verdicts := plan.Decide(s.inv, o, nil, plan.Options{})
	for _, v := range verdicts {
		s.t.Logf("%v", v)
	}
	return d
}

// console connects an operation to the fake hosts. All output goes to w.
func (s *site) console(w io.Writer) Console {
	return Console{
		Command: "kubeinit reset",
		Env:     []string{"HOME=" + s.t.TempDir()},
		Out:     w,
		Warn:    func(text string) { fmt.Fprintln(w, "warning: "+text) },
		NewView: func(*inventory.Inventory) *ui.View { return ui.New(w, ui.Options{}) },
		Connect: func(*inventory.Inventory) (map[string]host.Host, func() error, error) {
			return s.hosts, func() error { return nil }, nil
		},
	}
}

//go:build integration

package meshlab_test

import (
	"context"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/lab/netlab"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// meshd is the program under test.
var meshd string

func TestMain(m *testing.M) {
	if err := netlab.Elevate(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(build(m))
}

func build(m *testing.M) int {
	dir, err := os.MkdirTemp("", "meshlab-")
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	defer os.RemoveAll(dir)
	if meshd, err = meshlab.Build(context.Background(), dir); err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return m.Run()
}

// newLab starts a world without any gateway; its end is checked for leftovers.
func newLab(t testing.TB, topology netlab.Topology) *meshlab.Lab {
	t.Helper()
	lab, err := meshlab.Start(t.Context(), topology, meshd)
	if err != nil {
		t.Fatal(err)
	}
	lab.RunArgs = []string{"--log-level", "debug"}
	t.Cleanup(func() {
		if t.Failed() {
			for _, h := range topology.Hosts {
				if p := lab.Process(h.Name); p != nil {
					t.Logf("log of %s:\n%s", h.Name, p.Log())
				}
			}
		}
		if err := lab.Close(); err != nil {
			t.Errorf("close: %v", err)
		}
	})
	return lab
}

// newMesh starts the reference deployment with a gateway on every router.
func newMesh(t *testing.T, topology netlab.Topology) *meshlab.Lab {
	t.Helper()
	lab := newLab(t, topology)
	if err := lab.Up(testwait.Context(t), "acme", meshlab.ReferenceGateways(topology)); err != nil {
		t.Fatal(err)
	}
	return lab
}

// mustBeFull waits until every pair of leaves answers, and returns how long that took.
func mustBeFull(t *testing.T, lab *meshlab.Lab, o netlab.PingOptions) time.Duration {
	t.Helper()
	m, took, err := lab.WaitFull(testwait.Context(t), o, nil)
	if err != nil {
		t.Fatalf("not full after %v:\n%v\n%v", took, m, err)
	}
	t.Logf("full after %v", took.Round(time.Millisecond))
	return took
}

// mustReachOnlyTheirLAN checks the hosts of the reference deployment without a mesh.
func mustReachOnlyTheirLAN(t *testing.T, lab *meshlab.Lab, o netlab.PingOptions) {
	t.Helper()
	var m *netlab.Matrix
	testwait.Until(t, func() (err error) {
		if m, err = lab.World().PingAll(t.Context(), o); err == nil && m.Reached() < 16 {
			err = fmt.Errorf("hosts of one LAN do not answer:\n%v", m)
		}
		return err
	})
	if m.Reached() != 16 || m.Total() != 56 {
		t.Errorf("without a mesh, want 16/56:\n%v", m)
	}
}

// mustCopy sends size bytes over TCP, and returns how long that took.
func mustCopy(t *testing.T, lab *meshlab.Lab, from, to string, size int64) time.Duration {
	t.Helper()
	transfer, err := lab.World().StartCopy(testwait.Context(t), netlab.CopyOptions{From: from, To: to, Bytes: size})
	began := time.Now()
	if err == nil {
		_, err = transfer.Finish()
	}
	if err != nil {
		t.Fatal(err)
	}
	return time.Since(began)
}

func mustStatus(t *testing.T, lab *meshlab.Lab, host string) core.Status {
	t.Helper()
	s, err := lab.Status(testwait.Context(t), host)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func mustRun(t *testing.T, lab *meshlab.Lab, host, name string, args ...string) string {
	t.Helper()
	out, err := lab.World().Host(host).Run(testwait.Context(t), name, args...)
	if err != nil {
		t.Fatal(err)
	}
	return out
}

func gateway(t *testing.T, topology netlab.Topology, host string) meshlab.Gateway {
	t.Helper()
	for _, g := range meshlab.ReferenceGateways(topology) {
		if g.Host == host {
			return g
		}
	}
	t.Fatalf("no gateway %s", host)
	return meshlab.Gateway{}
}

func routesTo(t *testing.T, lab *meshlab.Lab, host string) string {
	t.Helper()
	return strings.TrimSpace(mustRun(t, lab, host, "ip", "route", "show", "dev", core.DefaultInterface))
}

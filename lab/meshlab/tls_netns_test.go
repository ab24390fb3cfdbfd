//go:build integration

package meshlab_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/netlab"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// A campus lets no UDP out. Its gateway joins with a ticket alone, and when the relay that it
// came in by is killed, the other one carries on.
func TestSiteWithoutUDPComesInOverTLS(t *testing.T) {
	t.Parallel()
	testwait.Timed(t)
	topology, gateways := behindRelays()
	for i, h := range topology.Hosts {
		if h.Name == "r1" {
			topology.Hosts[i].Firewall = netlab.WithoutUDP("wan0")
		}
	}
	conf := filepath.Join(t.TempDir(), "meshd.yaml")
	if err := os.WriteFile(conf, []byte("relayTLS: 443\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	lab := newLab(t, topology)
	plain := lab.RunArgs
	lab.RunArgs = slices.Concat(plain, []string{"--config", conf})
	if err := lab.Up(testwait.Context(t), "acme", gateways[:1]); err != nil { // gw3
		t.Fatal(err)
	}
	if err := lab.Add(testwait.Context(t), "gw3", gateways[1], "--relay"); err != nil { // gw4
		t.Fatal(err)
	}
	lab.RunArgs = plain
	if err := lab.Add(testwait.Context(t), "gw3", gateways[2]); err != nil { // gw1
		t.Fatal(err)
	}
	hosts := netlab.PingOptions{Hosts: []string{"h1", "h3", "h4"}}
	mustBeFull(t, lab, hosts)
	overTLS := func(host string) string {
		s, err := lab.Status(testwait.Context(t), host)
		if err != nil {
			t.Fatal(err)
		}
		n := 0
		for _, p := range s.Peers {
			if p.State == core.PeerUp && p.TLS {
				n++
			}
		}
		return fmt.Sprintf("%d peers over TLS, warnings %q", n, s.Warnings)
	}
	testwait.Until(t, func() error {
		if got := overTLS("gw1"); got != "2 peers over TLS, warnings []" {
			return errors.New(got)
		}
		return nil
	})
	testwait.Budget(t, "transfer of 4 MiB over TLS", mustCopy(t, lab, "h1", "h4", 4<<20), 2*time.Second)
	if err := lab.Kill("gw3"); err != nil {
		t.Fatal(err)
	}
	testwait.Budget(t, "relay failover", mustBeFull(t, lab, netlab.PingOptions{Hosts: []string{"h1", "h4"}}), 5*time.Second)

	// UDP is let out again, and takes over.
	mustRun(t, lab, "r1", "nft", "delete", "table", "inet", "without_udp")
	if err := lab.Stop(testwait.Context(t), "gw1"); err != nil {
		t.Fatal(err)
	}
	if err := lab.Run(testwait.Context(t), "gw1"); err != nil {
		t.Fatal(err)
	}
	testwait.Until(t, func() error {
		if got := overTLS("gw1"); got != "0 peers over TLS, warnings []" {
			return errors.New(got)
		}
		return nil
	})
	mustBeFull(t, lab, netlab.PingOptions{Hosts: []string{"h1", "h4"}})
}

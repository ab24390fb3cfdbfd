//go:build integration

package meshlab_test

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/lab/netlab"
	"github.com/planetmesh/planetmesh/overlay"
)

// A campus lets no UDP out. Its gateway joins with a ticket alone, and when the relay that it
// came in by is killed, the other one carries on.
func TestSiteWithoutUDPComesInOverTLS(t *testing.T) {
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
	if err := lab.Up(within(t, 30*time.Second), "planet", gateways[:1]); err != nil { // gw3
		t.Fatal(err)
	}
	if err := lab.Add(within(t, 50*time.Second), "gw3", gateways[1], "--relay"); err != nil { // gw4
		t.Fatal(err)
	}
	lab.RunArgs = plain
	if err := lab.Add(within(t, 50*time.Second), "gw3", gateways[2]); err != nil { // gw1
		t.Fatal(err)
	}
	hosts := netlab.PingOptions{Hosts: []string{"h1", "h3", "h4"}}
	mustBeFull(t, lab, hosts, 30*time.Second)
	overTLS := func(host string) string {
		s, err := lab.Status(within(t, 10*time.Second), host)
		if err != nil {
			t.Fatal(err)
		}
		n := 0
		for _, p := range s.Peers {
			if p.State == overlay.PeerUp && p.TLS {
				n++
			}
		}
		return fmt.Sprintf("%d peers over TLS, warnings %q", n, s.Warnings)
	}
	eventually(t, 15*time.Second, func() string {
		if got := overTLS("gw1"); got != "2 peers over TLS, warnings []" {
			return got
		}
		return ""
	})
	if r, err := lab.World().Throughput(within(t, 20*time.Second), netlab.ThroughputOptions{From: "h1", To: "h4", Streams: 1, Duration: 2 * time.Second}); err != nil || r.Bytes < 4<<20 {
		t.Errorf("%d bytes copied over TLS: %v", r.Bytes, err)
	}
	if err := lab.Kill("gw3"); err != nil {
		t.Fatal(err)
	}
	mustBeFull(t, lab, netlab.PingOptions{Hosts: []string{"h1", "h4"}}, 5*time.Second)

	// UDP is let out again, and takes over.
	mustRun(t, lab, "r1", "nft", "delete", "table", "inet", "without_udp")
	if err := lab.Stop(within(t, 10*time.Second), "gw1"); err != nil {
		t.Fatal(err)
	}
	if err := lab.Run(within(t, 20*time.Second), "gw1"); err != nil {
		t.Fatal(err)
	}
	eventually(t, 15*time.Second, func() string {
		if got := overTLS("gw1"); got != "0 peers over TLS, warnings []" {
			return got
		}
		return ""
	})
	mustBeFull(t, lab, netlab.PingOptions{Hosts: []string{"h1", "h4"}}, 5*time.Second)
}

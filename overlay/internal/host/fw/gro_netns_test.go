//go:build integration && linux

package fw

import (
	"net"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
)

// With rx-gro-list, which OpenWrt turns on everywhere, the kernel merges datagrams for sockets
// that have no UDP_GRO, and the rules see the first one alone. A plain socket stands for WireGuard's.
func TestProbeBehindWireGuardStaysAtThePort(t *testing.T) {
	if !isolated(t) {
		return
	}
	lan, _ := newWorld(t)
	const outer, inner = 17946, 40000
	mustApply(t, mustOpen(t, "pm0"), Desired{Ports: Ports{Outer: outer, Inner: inner}})
	cfg := hostnet.Config{Link: "pm0", Journal: filepath.Join(t.TempDir(), "journal")}
	host, err := hostnet.Open(cfg)
	if err != nil {
		t.Fatal(err)
	}
	type arrival struct {
		port int
		data bool
	}
	arrivals := make(chan arrival, 64) // more than are sent
	for _, port := range []int{outer, inner} {
		c, err := net.ListenUDP("udp4", &net.UDPAddr{Port: port})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = c.Close() })
		go func() { // until c is closed
			for b := make([]byte, 2000); ; {
				if _, err := c.Read(b); err != nil {
					return
				}
				arrivals <- arrival{port, b[0] == 4}
			}
		}()
	}
	var peer net.Conn
	if err := lan.do(func() (err error) { peer, err = net.Dial("udp4", "192.168.10.1:17946"); return err }); err != nil {
		t.Fatal(err)
	}
	defer peer.Close()
	lan.sh(t, "ethtool -K e0 tso off") // or a veth does not pass packets through GRO
	// The timeout stands for a busy card, which has several packets in one poll.
	sh(t, "mount -t sysfs none /sys; ethtool -K lan0 gro on; echo 2000000 > /sys/class/net/lan0/gro_flush_timeout")
	for _, list := range []string{"off", "on"} {
		sh(t, "ethtool -K lan0 rx-gro-list "+list)
		if err := host.Apply(t.Context(), hostnet.Desired{NoGROList: true}); err != nil { // as after every change of an interface
			t.Fatal(err)
		}
		count := make(map[arrival]int)
		for range 10 {
			_, _ = peer.Write(append([]byte{4}, make([]byte, 1451)...))
			_, _ = peer.Write(append([]byte{0x80, 1}, make([]byte, 126)...))
			for range 2 { // the next pair must not share a poll with this one
				select {
				case a := <-arrivals:
					count[a]++
				case <-time.After(testwait.Deadline):
					t.Fatalf("rx-gro-list %s: a datagram is missing after %v", list, count)
				}
			}
		}
		probes, astray, data := count[arrival{outer, false}], count[arrival{inner, false}], count[arrival{inner, true}]
		if probes != 10 || data != 10 {
			t.Errorf("rx-gro-list %s: of 10 probes %d came to the gateway and %d to WireGuard", list, probes, astray)
		}
	}
	// The next start after a crash finds the change in the journal.
	if _, err := hostnet.Open(cfg); err != nil {
		t.Fatal(err)
	}
	if !strings.Contains(sh(t, "ethtool -k lan0"), "rx-gro-list: on") {
		t.Error("rx-gro-list was not restored")
	}
	if !strings.Contains(sh(t, "ethtool -k pm0"), "rx-gro-list: off") {
		t.Error("rx-gro-list was turned on for an interface that had it off")
	}
}

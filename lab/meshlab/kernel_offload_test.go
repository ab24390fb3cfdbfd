//go:build kernel && linux

package meshlab_test

import (
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/lab/meshlab"
)

// Both ends keep sending, because a packet of the server could offload the flow again, or begin a flow in its own direction.
func TestKernelOffloadedFlowEndsWithTheRuleThatDeniesIt(t *testing.T) {
	ctx := within(t, 5*time.Minute)
	lab := newKernelLab(ctx, t)
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	must(lab.Up(ctx, "acme", meshlab.ReferenceGateways(lab.World().Topology())))
	must(lab.Shell(ctx, "gw20", `nft 'table inet fw4 {
		flowtable ft { hook ingress priority filter; devices = { eth0, eth1, pm0 }; }
		chain forward { type filter hook forward priority filter; meta l4proto { tcp, udp } flow add @ft; }
	}'`))
	client, err := lab.World().Host("host10").ListenPacket(ctx, "udp", ":5000")
	must(err)
	defer client.Close()
	server, err := lab.World().Host("host20").ListenPacket(ctx, "udp", ":514")
	must(err)
	defer server.Close()
	var received atomic.Int64
	var clientAddr atomic.Pointer[net.Addr]
	for _, c := range []net.PacketConn{client, server} {
		go func() {
			for {
				_, from, err := c.ReadFrom(make([]byte, 1))
				if err != nil {
					return
				}
				if received.Add(1); c == server {
					clientAddr.Store(&from)
				}
			}
		}()
	}
	serverAddr := &net.UDPAddr{IP: lab.World().Host("host20").Spec().Interfaces[0].Addrs[0].Addr().AsSlice(), Port: 514}
	exchange := func() int64 {
		before := received.Load()
		for range 20 {
			_, _ = client.WriteTo([]byte{1}, serverAddr) // the count shows a failure
			if to := clientAddr.Load(); to != nil {
				_, _ = server.WriteTo([]byte{1}, *to)
			}
			time.Sleep(100 * time.Millisecond)
		}
		return received.Load() - before
	}
	awaitOffloaded := func() {
		t.Helper()
		must(meshlab.Await(ctx, func() error {
			if n := exchange(); n < 30 {
				return fmt.Errorf("%d of 40 datagrams have arrived", n)
			}
			return lab.Shell(ctx, "gw20", "conntrack -L -p udp --dport 514 | grep OFFLOAD")
		}))
	}
	deny := func(port int) error {
		must(lab.Shell(ctx, "gw10", fmt.Sprintf("echo deny from any to any udp %d >policy", port)))
		_, err := lab.Meshd(ctx, "gw10", "policy", "set", "policy", "--yes")
		return err
	}
	awaitOffloaded()
	must(deny(514))
	if n := exchange(); n > 0 {
		t.Errorf("%d datagrams of the denied flow have arrived", n)
	}
	must(deny(515))
	awaitOffloaded()

	// Without this module, a gateway cannot end the flow, and the command must not report success.
	const findModule = "module=$(grep nf_conntrack_netlink /modules) && "
	must(lab.Shell(ctx, "gw20", findModule+"mv $module $module.off && rmmod nf_conntrack_netlink"))
	if err := deny(514); err == nil || !strings.Contains(err.Error(), "pass there: gw-20") {
		t.Errorf("policy set without nf_conntrack_netlink: %v", err)
	}
	must(lab.Shell(ctx, "gw20", findModule+"mv $module.off $module && insmod $module"))
	must(meshlab.Await(ctx, func() error { return deny(514) }))
	if n := exchange(); n > 0 {
		t.Errorf("%d datagrams of the denied flow have arrived after the module was loaded", n)
	}
}

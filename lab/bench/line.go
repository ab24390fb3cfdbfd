//go:build linux

package main

import (
	"context"
	"fmt"
	"net/netip"
	"time"

	"github.com/planetmesh/planetmesh/lab/netlab"
)

// line is what connects the gateways. The zero value is one Ethernet segment without limits. Any other
// has a router with the bottleneck, so that a gateway gets no backpressure from it, as from a modem:
//
//	host1 ─ gw1 ─ wan ─ gw2 ─ host2
type line struct {
	rate   int64         // bit/s, in each direction
	buffer time.Duration // of the tail-drop queue, at that rate
	rtt    time.Duration // added, half in each direction
}

// wan is the router of a line.
const wan = "wan"

// tcpSettings let a window cover 1 Gbit/s at 300 ms, and keep a connection from starting with the
// thresholds of the one before.
var tcpSettings = map[string]string{
	"net.ipv4.tcp_rmem":            "4096 131072 67108864",
	"net.ipv4.tcp_wmem":            "4096 16384 67108864",
	"net.ipv4.tcp_no_metrics_save": "1",
}

func (l line) topology() netlab.Topology {
	t := topology()
	if l == (line{}) {
		return t
	}
	t.Nets = t.Nets[1:]
	router := netlab.HostSpec{Name: wan, Forward: true}
	for i, s := range sides() {
		net, hop := fmt.Sprint("uplink", i+1), netip.MustParsePrefix(s.nextHop+"/24")
		t.Nets = append(t.Nets, netlab.Net{Name: net, Prefixes: []netip.Prefix{hop.Masked()}})
		gateway, address := t.Host(s.host), netip.MustParseAddr(s.underlay)
		gateway.Interfaces[0].Net, gateway.Interfaces[0].Addrs = net, []netip.Prefix{netip.PrefixFrom(address, hop.Bits())}
		// No default route: without a tunnel the other LAN is unreachable.
		gateway.Routes = []netlab.Route{{Dst: underlay, Via: hop.Addr()}}
		router.Interfaces = append(router.Interfaces, netlab.Iface{Net: net, Name: fmt.Sprint("eth", i), Addrs: []netip.Prefix{hop}})
		router.Routes = append(router.Routes, netlab.Route{Dst: netip.MustParsePrefix(s.lan), Via: address})
	}
	t.Hosts = append(t.Hosts, router)
	return t
}

// install sets up the line in a world of its topology, and selects CUBIC on the hosts. The caller
// closes the delays, also after an error.
func (l line) install(ctx context.Context, w *netlab.World) (delays []*delay, err error) {
	for _, host := range []string{near, far} {
		// By route: the sysctl of a namespace takes only what net.ipv4.tcp_allowed_congestion_control lists.
		if err := runAll(ctx, w, host, fmt.Sprintf("ip route change default via %v congctl cubic", w.Host(host).Spec().Gateways[0])); err != nil {
			return nil, err
		}
	}
	if l == (line{}) {
		return nil, nil
	}
	for i := 0; i < 2 && l.rtt > 0; i++ {
		device, table := l.bottleneck(i), 100+i
		d, err := startDelay(w.Host(wan), device, l.rtt/2)
		if err != nil {
			return delays, err
		}
		delays = append(delays, d)
		if err := runAll(ctx, w, wan,
			fmt.Sprintf("ip link set %s txqueuelen 10000 up", device),
			fmt.Sprintf("ip route add default dev %s table %d", device, table),
			fmt.Sprintf("ip rule add iif eth%d table %d", 1-i, table)); err != nil {
			return delays, err
		}
	}
	return delays, l.setRate(ctx, w, l.rate)
}

// bottleneck is the router's interface with the queue towards a side.
func (l line) bottleneck(side int) string {
	if l.rtt > 0 {
		return fmt.Sprint("delay", side)
	}
	return fmt.Sprint("eth", side)
}

// setRate changes the rate. The buffer keeps its size in bytes, as that of a modem does.
func (l line) setRate(ctx context.Context, w *netlab.World, rate int64) error {
	// TBF segments a GSO packet that exceeds its burst. 2 ms of 1 Gbit/s hold the largest.
	burst := max(32<<10, l.rate/8/500)
	limit := int64(l.buffer.Seconds() * float64(l.rate) / 8)
	for side := range 2 {
		if err := runAll(ctx, w, wan, fmt.Sprintf("tc qdisc replace dev %s root tbf rate %dbit burst %d limit %d", l.bottleneck(side), rate, burst, burst+limit)); err != nil {
			return err
		}
	}
	return nil
}

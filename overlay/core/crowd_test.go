//go:build crowd && linux

package core

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/netip"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/lab/netlab"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/memtun"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/stream"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/wgdev"
	"github.com/planetmesh/planetmesh/overlay/internal/diagnosis/simhook"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
	"github.com/planetmesh/planetmesh/overlay/internal/model/wire"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
)

const (
	crowdSize = 1000
	// crowdCalm is longer than connections live, and than paths count as used.
	crowdCalm   = 90 * time.Second
	crowdWindow = time.Minute
)

// crowd is one real meshd, and its peers in this process. A thousand whole gateways have a million
// paths, which no small machine bears. So each peer is one that knows the meshd alone: it probes,
// answers, and has a session of WireGuard. It finds all records equal and takes no part in
// memberlist, which the meshd goes on trying every two seconds.
type crowd struct {
	b             *testing.B
	gateway, rest *netlab.Host
	running       sync.WaitGroup
}

func (c *crowd) must(err error) {
	c.b.Helper()
	if err != nil {
		c.b.Fatal(err)
	}
}

func (c *crowd) meshd(args ...string) string {
	out, err := c.gateway.Run(c.b.Context(), os.Getenv("MESHD"), args...)
	c.must(err)
	return out
}

// peer joins, and runs until the benchmark ends.
func (c *crowd) peer(i int) {
	ctx, store := c.b.Context(), new(MemStore)
	addr := netip.AddrFrom4([4]byte{198, 18, byte(i / 250), byte(i%250 + 1)})
	listen := func(ctx context.Context, port uint16) (net.PacketConn, error) {
		return c.rest.ListenPacket(ctx, "udp4", netip.AddrPortFrom(addr, port).String())
	}
	ticket, err := ParseTicket(c.meshd("ticket", "--state", "state", "--site", fmt.Sprint("site", i), "--prefix", fmt.Sprintf("10.%d.%d.0/24", 1+i/250, i%250)))
	c.must(err)
	_, err = Join(ctx, store, ticket, JoinOptions{ListenPacket: listen})
	c.must(err)
	c.must(store.Delete(state.FileRecords))
	m := newMesh(simhook.NewContext(ctx, &simhook.Hooks{
		GossipIn: func(GatewayID, []byte) [][]byte { return nil },
		Device: func(cfg wgdev.Config) (wgdev.Device, error) {
			cfg.Kind, cfg.Device = wgdev.Given, memtun.New(0, nil)
			return wgdev.Open(cfg)
		},
	}), Config{Store: store, Port: DefaultPort, ListenPacket: listen, LocalAddrs: func() []netip.Addr { return []netip.Addr{addr} }}.withDefaults())
	c.must(m.open(ctx))
	streams, err := stream.New(stream.Config{
		Conn: m.port.StreamConn(), Identity: m.self.Keys.Identity, Introduce: m.introducer.Message, Verify: m.introducer.Verify,
		Path: events{m}.streamPath, Proven: m.peers.IsLiveEndpoint,
		Handlers: map[byte]stream.Handler{stream.TypeAntiEntropy: func(_ context.Context, _ GatewayID, s stream.Stream) {
			// Echoing the first message, the summary, says that all records are equal.
			if summary, err := wire.ReadFrame(s, 1<<10); err == nil {
				_ = wire.WriteFrame(s, summary) // the meshd counts errors
			}
		}},
	})
	c.must(err)
	// With one peer its prover would ask each second. It ends once the path is proven, and the
	// peer asks at the pace of one among a thousand.
	proving, proven := context.WithTimeout(ctx, 3*time.Second)
	c.running.Go(func() { defer proven(); _ = m.prober.Run(proving) })
	for _, run := range []func(context.Context) error{m.port.Run, streams.Run, m.reconciler.Run} {
		c.running.Go(func() { _ = run(ctx) }) // a peer that fails is missed in the end
	}
	to := netip.AddrPortFrom(c.gateway.Addr(), DefaultPort)
	id, err := streams.Introduce(ctx, via.Direct(to))
	c.must(err)
	c.running.Go(func() {
		defer m.port.Close()
		defer m.device.Close()
		for turn := i; ; turn++ {
			select {
			case <-ctx.Done():
				return
			case <-time.After(25 * time.Second):
			}
			if m.port.SendKeepalive(via.Direct(to)); turn%48 == 0 {
				_ = m.port.SendProbe(id, via.Direct(to), [16]byte{}, 128)
			}
		}
	})
}

// newCrowd starts meshd, and has all peers join.
func newCrowd(b *testing.B) (*crowd, *netlab.Process) {
	c := &crowd{b: b}
	wan := func(addr string) []netlab.Iface {
		return []netlab.Iface{{Net: "wan", Name: "eth0", Addrs: []netip.Prefix{netip.MustParsePrefix(addr)}}}
	}
	w, err := netlab.Start(b.Context(), netlab.Topology{
		Nets: []netlab.Net{{Name: "wan", Prefixes: []netip.Prefix{netip.MustParsePrefix("203.0.113.0/24")}}},
		Hosts: []netlab.HostSpec{
			{Name: "gateway", Interfaces: wan("203.0.113.1/24"), Gateways: []netip.Addr{netip.MustParseAddr("203.0.113.2")}},
			{Name: "rest", Interfaces: wan("203.0.113.2/24")},
		},
	})
	c.must(err)
	b.Cleanup(func() {
		c.running.Wait()
		c.must(w.Close())
	})
	c.gateway, c.rest = w.Host("gateway"), w.Host("rest")
	_, err = c.rest.Run(b.Context(), "ip", "route", "add", "local", "198.18.0.0/16", "dev", "lo")
	c.must(err)
	c.meshd("init", "--state", "state", "--mesh", "crowd", "--site", "first", "--prefix", "10.0.0.0/24")
	daemon, err := c.gateway.Start(b.Context(), os.Getenv("MESHD"), "run", "--state", "state")
	c.must(err)
	c.must(daemon.WaitLog(b.Context(), "gateway started"))
	for i := range crowdSize {
		c.peer(i)
	}
	return c, daemon
}

// cpuShare returns the CPU time of a process during f, in percent of a core.
func (c *crowd) cpuShare(p *netlab.Process, f func()) float64 {
	before, err := p.CPU()
	c.must(err)
	start := time.Now()
	f()
	after, err := p.CPU()
	c.must(err)
	return 100 * (after - before).Seconds() / time.Since(start).Seconds()
}

func (c *crowd) status() (s Status) {
	c.must(json.Unmarshal([]byte(c.meshd("status", "--json")), &s))
	return s
}

func BenchmarkCrowd(b *testing.B) {
	c, daemon := newCrowd(b)
	<-time.After(crowdCalm)
	most := 0.0
	share := c.cpuShare(daemon, func() {
		for range crowdWindow / time.Second {
			<-time.After(time.Second)
			most = max(most, c.resident(daemon))
		}
	})
	up := 0
	for _, p := range c.status().Peers {
		if p.State == PeerUp {
			up++
		}
	}
	if up != crowdSize {
		b.Errorf("%d of %d peers are up", up, crowdSize)
	}
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(most, "MiB-resident")
	b.ReportMetric(share, "%-of-a-core")
}

// resident is in MiB.
func (c *crowd) resident(p *netlab.Process) (size float64) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", p.Pid()))
	c.must(err)
	_, rest, _ := strings.Cut(string(text), "VmRSS:")
	_, err = fmt.Sscan(rest, &size)
	c.must(err)
	return size / 1024
}

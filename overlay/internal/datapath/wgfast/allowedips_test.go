package wgfast

import (
	"math/rand/v2"
	"net/netip"
	"runtime"
	"testing"
)

// An IPv6 packet must not pass as one from a peer's IPv4 prefix.
func TestMappedSourceIsNotAllowed(t *testing.T) {
	r, p := new(allowedIPs), new(Peer)
	r.set(netip.MustParsePrefix("10.2.0.0/16"), p)
	for _, a := range []netip.Addr{netip.MustParseAddr("::ffff:10.2.0.1"), {}} {
		if r.allows(a, p) || r.find(a) != nil {
			t.Errorf("%v belongs to the peer", a)
		}
	}
}

// meshPrefixes gives each of n peers an IPv4 subnet with one of several lengths and a random overlay address.
func meshPrefixes(n, lengths int) (v4, v6 []netip.Prefix) {
	random := rand.New(rand.NewPCG(1, 2))
	for i := range n {
		v4 = append(v4, netip.PrefixFrom(netip.AddrFrom4([4]byte{10, byte(i >> 4), byte(i << 4)}), 24-i%lengths))
		a := [16]byte{0xfd, 1, 2, 3, 4, 5}
		for j := 6; j < len(a); j++ {
			a[j] = byte(random.Uint32())
		}
		v6 = append(v6, netip.PrefixFrom(netip.AddrFrom16(a), 128))
	}
	return v4, v6
}

// BenchmarkRoutes measures the allowed-IPs table of a device with 1,000 peers.
func BenchmarkRoutes(b *testing.B) {
	const n = 1000
	peers := make([]Peer, n)
	build := func(v4, v6 []netip.Prefix) *allowedIPs {
		r := new(allowedIPs)
		for i := range v4 {
			r.set(v4[i], &peers[i])
			r.set(v6[i], &peers[i])
		}
		return r
	}
	v4, v6 := meshPrefixes(n, 1)
	mixed, _ := meshPrefixes(n, 4)
	sites := make([]netip.Prefix, n)
	for i := range sites {
		sites[i] = netip.PrefixFrom(netip.AddrFrom16([16]byte{0x20, 0x01, 0x0d, 0xb8, byte(i >> 8), byte(i)}), 48)
	}
	for _, c := range []struct {
		name  string
		table *allowedIPs
		from  []netip.Prefix
	}{
		{"one-peer", build(v4[:1], v6), v4[:1]},
		{"v4", build(v4, v6), v4},
		{"v4-four-lengths", build(mixed, v6), mixed},
		{"v6-gateway", build(v4, v6), v6},
		{"v6-site", build(sites, v6), sites},
	} {
		b.Run("find-"+c.name, func(b *testing.B) {
			b.ReportAllocs()
			for i := 0; b.Loop(); i++ {
				if at := i % len(c.from); c.table.find(c.from[at].Addr()) != &peers[at] {
					b.Fatal("wrong peer")
				}
			}
		})
		b.Run("allows-"+c.name, func(b *testing.B) {
			b.ReportAllocs()
			for i := 0; b.Loop(); i++ {
				if at := i % len(c.from); !c.table.allows(c.from[at].Addr(), &peers[at]) {
					b.Fatal("refused")
				}
			}
		})
	}
	b.Run("replace-peer", func(b *testing.B) {
		r := build(v4, v6)
		for i := 0; b.Loop(); i++ {
			r.removePeer(&peers[i%n])
			r.set(v4[i%n], &peers[i%n])
			r.set(v6[i%n], &peers[i%n])
		}
	})
	b.Run("build", func(b *testing.B) {
		for b.Loop() {
			build(v4, v6)
		}
		before := liveHeap()
		r := build(v4, v6)
		b.ReportMetric(float64(liveHeap()-before)/n, "B/peer")
		runtime.KeepAlive(r)
	})
}

func liveHeap() uint64 {
	var m runtime.MemStats
	runtime.GC()
	runtime.GC() // empties the pools
	runtime.ReadMemStats(&m)
	return m.HeapAlloc
}

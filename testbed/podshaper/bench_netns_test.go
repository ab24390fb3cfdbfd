//go:build integration

package podshaper

import (
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/lab/netlab"
	"github.com/planetmesh/planetmesh/lab/netlab/netlabtest"
	"github.com/planetmesh/planetmesh/planet"
)

// pods are hosts on one bridge, with their namespaces in a directory.
type pods struct {
	*testing.B
	hosts []*netlab.Host
	dir   string
}

func startPods(b *testing.B, count int) pods {
	topology := netlab.Topology{Nets: []netlab.Net{{Name: "pods", Prefixes: []netip.Prefix{netip.MustParsePrefix("10.1.0.0/24")}}}}
	for i := range count {
		address := netip.MustParsePrefix(fmt.Sprintf("10.1.0.%d/24", i+1))
		topology.Hosts = append(topology.Hosts, netlab.HostSpec{Name: fmt.Sprint("p", i), Interfaces: []netlab.Iface{{Net: "pods", Name: "eth0", Addrs: []netip.Prefix{address}}}})
	}
	w, p := netlabtest.Start(b, topology), pods{B: b, dir: b.TempDir()}
	for _, spec := range topology.Hosts {
		h := w.Host(spec.Name)
		p.hosts = append(p.hosts, h)
		p.check(os.Symlink(strings.Replace(namespaceOf(b, h), "self", fmt.Sprint(os.Getpid()), 1), filepath.Join(p.dir, spec.Name)))
	}
	return p
}

func (p pods) check(err error) {
	if p.Helper(); err != nil {
		p.Fatal(err)
	}
}

// connect returns both ends of a TCP connection.
func (p pods) connect(from, to *netlab.Host, algorithm string) (sender, receiver net.Conn) {
	listener := must[net.Listener](p)(to.Listen(p.Context(), "tcp", netip.AddrPortFrom(to.Addr(), 0).String()))
	defer listener.Close()
	dialer := net.Dialer{Control: func(_, _ string, raw syscall.RawConn) (err error) {
		_ = raw.Control(func(fd uintptr) {
			err = unix.SetsockoptString(int(fd), unix.IPPROTO_TCP, unix.TCP_CONGESTION, algorithm)
		})
		return err
	}}
	p.check(from.Do(func() (err error) { sender, err = dialer.Dial("tcp", listener.Addr().String()); return err }))
	return sender, must[net.Conn](p)(listener.Accept())
}

// transfer sends size bytes from each sender to its receiver at once, and returns the durations in ascending order.
func (p pods) transfer(pairs [][2]*netlab.Host, algorithm string, size int) (took []time.Duration) {
	var ends [][2]net.Conn
	for _, pair := range pairs {
		sender, receiver := p.connect(pair[0], pair[1], algorithm)
		ends = append(ends, [2]net.Conn{sender, receiver})
	}
	var wg sync.WaitGroup
	took, chunk, began := make([]time.Duration, len(ends)), make([]byte, 256<<10), time.Now()
	for i, end := range ends {
		wg.Go(func() {
			defer end[0].Close()
			for left := size; left > 0; left -= len(chunk) {
				_, _ = end[0].Write(chunk[:min(left, len(chunk))]) // the receiver counts
			}
		})
		wg.Go(func() {
			defer end[1].Close()
			n, err := io.CopyBuffer(struct{ io.Writer }{io.Discard}, struct{ io.Reader }{end[1]}, make([]byte, len(chunk)))
			if took[i] = time.Since(began); n != int64(size) {
				p.Errorf("%d of %d bytes arrived: %v", n, size, err)
			}
		})
	}
	wg.Wait()
	slices.Sort(took)
	return took
}

// BenchmarkHostRate has one pod send a file to several, or receive a file from each, at an RTT of 20 ms. It reports when the
// first and the last transfer end, in percent of size × peers ÷ goodput.
func BenchmarkHostRate(b *testing.B) {
	const seconds, goodput = 5, 1448.0 / 1500 // TCP with timestamps over IPv4
	world := startPods(b, 17)
	var shapers []*Shaper
	for _, h := range world.hosts {
		s := must[*Shaper](b)(NewNamespaces(world.dir).Attach([]netip.Addr{h.Addr()}))
		defer s.Close()
		shapers = append(shapers, s)
	}
	peer := func(h *netlab.Host) Peer {
		return Peer{Addresses: []netip.Addr{h.Addr()}, Link: planet.Link{Delay: 10 * time.Millisecond}}
	}
	for _, direction := range []string{"upload", "download"} {
		for _, c := range []struct {
			rate      int64
			peers     int
			algorithm string
		}{{2e6, 4, "bbr"}, {2e6, 16, "cubic"}, {20e6, 1, "bbr"}, {20e6, 4, "cubic"}, {20e6, 16, "bbr"}, {200e6, 1, "cubic"}, {200e6, 4, "bbr"}, {200e6, 16, "cubic"}} {
			b.Run(fmt.Sprintf("%s/%s/%d-peers/%s", direction, planet.FormatRate(c.rate), c.peers, c.algorithm), func(b *testing.B) {
				p, rules := pods{b, world.hosts, world.dir}, Rules{Upload: c.rate}
				var pairs [][2]*netlab.Host
				for i, h := range p.hosts[1 : 1+c.peers] {
					p.check(shapers[i+1].Set(Rules{Peers: []Peer{peer(p.hosts[0])}}))
					rules.Peers, pairs = append(rules.Peers, peer(h)), append(pairs, [2]*netlab.Host{p.hosts[0], h})
					if direction == "download" {
						slices.Reverse(pairs[i][:])
						rules.Upload, rules.Download = 0, c.rate
					}
				}
				p.check(shapers[0].Set(rules))
				before := shapers[0].Counters()
				took := p.transfer(pairs, c.algorithm, int(seconds*goodput*float64(c.rate)/8)/c.peers)
				b.ReportMetric(100*took[0].Seconds()/seconds, "%first")
				b.ReportMetric(100*took[len(took)-1].Seconds()/seconds, "%last")
				after := shapers[0].Counters()
				b.ReportMetric(100*float64(after.Late-before.Late)/float64(after.Delivered-before.Delivered), "%late")
			})
		}
	}
}

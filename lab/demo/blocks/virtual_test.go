package blocks

import (
	"net"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/internal/emulation/blocks"
	"github.com/planetmesh/planetmesh/overlay/overlaytest"
	"github.com/planetmesh/planetmesh/planet"
)

const (
	port  = 8333
	pause = 4 * time.Second // for a block to get everywhere
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func at(a netip.Addr) net.Addr { return net.UDPAddrFromAddrPort(netip.AddrPortFrom(a, port)) }

// sighting is a node that has a block.
type sighting struct {
	block byte
	at    time.Time
}

// spread is how long it takes until 1, 2 … n nodes have a block: the mean over n blocks.
func spread(t *testing.T, n int, seen []sighting) []time.Duration {
	t.Helper()
	if len(seen) != n*n {
		t.Fatalf("%d times a node got a block, want %d", len(seen), n*n)
	}
	slices.SortFunc(seen, func(a, b sighting) int { return a.at.Compare(b.at) })
	out, times := make([]time.Duration, n), make(map[byte][]time.Time)
	for _, s := range seen {
		times[s.block] = append(times[s.block], s.at)
		out[len(times[s.block])-1] += s.at.Sub(times[s.block][0]) / time.Duration(n)
	}
	return out
}

// inVirtualTime lets each site mine a block.
func inVirtualTime(t *testing.T, p *planet.Planet) (out []time.Duration) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		n := len(p.Sites)
		network, hosts, sightings := overlaytest.NewNetwork(overlaytest.Options{}), make(map[string][]netip.Addr), make(chan sighting, n*n)
		var conns []net.PacketConn
		for i, others := range blocks.Neighbours(n) {
			hosts[p.Sites[i].Name] = []netip.Addr{overlaytest.Underlay(i)}
			conn, err := network.Host(overlaytest.Underlay(i)).ListenPacket(t.Context(), port)
			must(t, err)
			defer conn.Close()
			var neighbours []net.Addr
			for _, other := range others {
				neighbours = append(neighbours, at(overlaytest.Underlay(other)))
			}
			conns = append(conns, conn)
			go blocks.Node(conn, neighbours, func(block byte, _ time.Time) { sightings <- sighting{block, time.Now()} })
		}
		go func() {
			if err := p.Play(t.Context(), 0, func(_ time.Duration, links planet.Table) error { return network.SetDistances(links, hosts) }); err != nil && t.Context().Err() == nil {
				t.Error(err)
			}
		}()
		synctest.Wait()
		for i, conn := range conns {
			_, err := conn.WriteTo(blocks.Mine(byte(i)), conn.LocalAddr())
			must(t, err)
			time.Sleep(pause) // virtual
		}
		var seen []sighting
		for len(sightings) > 0 {
			seen = append(seen, <-sightings)
		}
		out = spread(t, n, seen)
	})
	return out
}

func TestBlockCrossesALinkThreeTimes(t *testing.T) {
	p := &planet.Planet{
		Sites:   []planet.Site{{Name: "a"}, {Name: "b"}},
		Changes: []planet.Change{{Pair: planet.Pair{From: "a", To: "b"}, Link: planet.Link{Delay: 100 * time.Millisecond}}},
	}
	if got := inVirtualTime(t, p); !slices.Equal(got, []time.Duration{0, 300 * time.Millisecond}) {
		t.Errorf("got %v", got)
	}
}

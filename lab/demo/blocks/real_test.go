//go:build crowd

package blocks

import (
	"context"
	"flag"
	"fmt"
	"net"
	"net/netip"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/emulation/blocks"
	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/lab/netlab"
	"github.com/planetmesh/planetmesh/lab/plot"
	"github.com/planetmesh/planetmesh/planet"
)

var (
	file  = flag.String("planet", "../../../examples/planets/universities.json", "the network that is recorded")
	sites = flag.Int("sites", 20, "how many of its sites take part")
	svg   = flag.String("plot", "../../../docs/blocks.svg", "file to write")
)

// TestMain makes a node of this program if it is called so.
func TestMain(m *testing.M) {
	if len(os.Args) < 2 || os.Args[1] != "node" {
		os.Exit(m.Run())
	}
	conn, err := net.ListenPacket("udp", fmt.Sprint(":", port))
	if err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
	var neighbours []net.Addr
	for _, a := range os.Args[2:] {
		neighbours = append(neighbours, at(netip.MustParseAddr(a)))
	}
	fmt.Println("listening")
	blocks.Node(conn, neighbours, func(block byte, _ time.Time) { fmt.Println(block, time.Now().UnixNano()) })
}

func onTheMesh(ctx context.Context, t *testing.T, w *meshlab.Internet, p *planet.Planet) []time.Duration {
	t.Helper()
	self, err := os.Executable()
	must(t, err)
	var nodes []*netlab.Process
	names := p.Names()
	for i, others := range blocks.Neighbours(len(names)) {
		args := []string{"node"}
		for _, other := range others {
			args = append(args, w.World().Host(names[other]).Addr().String())
		}
		node, err := w.World().Host(names[i]).Start(ctx, self, args...)
		must(t, err)
		must(t, node.WaitLog(ctx, "listening"))
		nodes = append(nodes, node)
	}
	replay, err := w.Replay(ctx, p)
	must(t, err)
	for i, name := range names {
		conn, err := w.World().Host(name).Dial(ctx, "udp", fmt.Sprint("127.0.0.1:", port))
		must(t, err)
		_, err = conn.Write(blocks.Mine(byte(i)))
		must(t, err)
		conn.Close()
		time.Sleep(pause) // the timetable of virtual time: each block meets the same moment of the planet
	}
	if err := replay.Stop(ctx); err != nil {
		t.Fatalf("meshd impair replay: %v\n%s", err, replay.Log())
	}
	var seen []sighting
	for _, node := range nodes {
		for line := range strings.Lines(strings.TrimPrefix(node.Log(), "listening\n")) {
			var block byte
			var nanos int64
			_, err := fmt.Sscan(line, &block, &nanos)
			must(t, err)
			seen = append(seen, sighting{block, time.Unix(0, nanos)})
		}
	}
	return spread(t, len(names), seen)
}

func TestBlocksOnTheMeshAndInVirtualTime(t *testing.T) {
	ctx := t.Context()
	p, err := planet.Load(*file)
	must(t, err)
	p = p.Only(p.Names()[:min(*sites, len(p.Sites))]...)
	w, err := meshlab.StartInternet(ctx, os.Getenv("MESHD"), meshlab.ImpairableSites(p.Names())...)
	must(t, err)
	defer w.Close()
	must(t, w.Connect(ctx))
	must(t, w.SetDistances(p.At(0)))
	p, err = w.Record(ctx, 20*time.Second, 500*time.Millisecond)
	must(t, err)
	must(t, w.SetDistances(nil))
	p.Duration = 0 // its last state stays

	n, mesh, virtual := len(p.Sites), onTheMesh(ctx, t, w, p), inVirtualTime(t, p)
	for _, share := range []int{50, 90} {
		i := (n*share+99)/100 - 1
		fmt.Printf("%d %% of %d nodes have a block after %v on the mesh, %v in virtual time: %+.1f %%\n",
			share, n, mesh[i].Round(time.Millisecond), virtual[i].Round(time.Millisecond), 100*(float64(mesh[i])/float64(virtual[i])-1))
	}
	lines := []plot.Line{{Name: "real mesh"}, {Name: "virtual time", Colour: 1, Dashed: true}}
	for k, times := range [][]time.Duration{mesh, virtual} {
		for i, d := range times {
			lines[k].Points = append(lines[k].Points, [2]float64{float64(d) / 1e6, 100 * float64(i+1) / float64(n)})
		}
	}
	must(t, plot.Plot{Title: fmt.Sprintf("A block spreads over %d sites", n), X: "ms", Y: "% of the nodes", Lines: lines}.Save(*svg))
}

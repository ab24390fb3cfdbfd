//go:build crowd

package leaves

import (
	"context"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"runtime"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/planetmesh/planetmesh/internal/lab/generated"
	"github.com/planetmesh/planetmesh/overlay"
	"github.com/planetmesh/planetmesh/overlay/overlaytest"
)

var (
	sizes   = flag.String("leaves", "100 1000 10000", "the numbers of leaves, each at least 50")
	running = flag.Int("running", 200, "how many keep running in a run of more than 1,000 leaves; the others crash once they are attached")
	window  = flag.Duration("window", 5*time.Minute, "how long idle traffic is measured; the default has one renewal of each leaf")
	doc     = flag.String("doc", "", "the page into which the table is written")
)

const (
	gateways = 20
	partners = 5
	rtt      = 100 * time.Millisecond
	// timedJoins is how many of the last joins are measured, within joinWindow.
	timedJoins = 40
	joinWindow = 5 * time.Second
	// joinsAtOnce stays below the handshakes that an issuer accepts at a time.
	joinsAtOnce = 48
)

// result is one row of the table. Bytes are sent ones, with IPv4 and UDP headers.
type result struct {
	leaves, running, dials, dialled int
	leafHeap, gatewayHeap           float64 // KiB
	leafTraffic, gatewayTraffic     float64 // B/s
	joinBytes                       float64
	joinCPU                         time.Duration
	firstDial                       float64 // round trips more than a later one
	revocation                      time.Duration
}

var lastLine string

// TestMain prints the summary after the lines of package testing.
func TestMain(m *testing.M) {
	code := m.Run()
	fmt.Print(lastLine)
	os.Exit(code)
}

func TestCostOfLeaves(t *testing.T) {
	var results []result
	table := "| leaves | running | dials | leaf: heap, KiB | idle B/s | gateway: heap, KiB | idle B/s | join: kB | CPU, ms | first dial, extra RTTs | revocation |\n" +
		"|" + strings.Repeat("---:|", 11) + "\n"
	fmt.Print(table)
	for field := range strings.FieldsSeq(*sizes) {
		n, err := strconv.Atoi(field)
		if err != nil || min(n, *running) < 50 {
			t.Fatalf("%q leaves, %d running: want numbers from 50 on", field, *running)
		}
		var r result
		synctest.Test(t, func(t *testing.T) { r = measure(t, n) })
		row := fmt.Sprintf("| %d | %d | %d/%d | %.0f | %.0f | %.0f | %.0f | %.0f | %d | %.1f | %v |\n", r.leaves, r.running, r.dialled, r.dials,
			r.leafHeap, r.leafTraffic, r.gatewayHeap, r.gatewayTraffic, r.joinBytes/1000, r.joinCPU.Milliseconds(), r.firstDial, r.revocation)
		fmt.Print(row)
		table, results = table+row, append(results, r)
		if r.dialled != r.dials || r.firstDial > 4 || r.revocation > 5*time.Second {
			t.Error("want all dials, at most four extra round trips, and a revocation within 5 s")
		}
	}
	first, last := results[0], results[len(results)-1]
	heap, traffic := last.leafHeap/first.leafHeap, last.leafTraffic/first.leafTraffic
	join := max(last.joinBytes/first.joinBytes, float64(last.joinCPU)/float64(first.joinCPU))
	if max(heap, traffic, join) > 1.5 {
		t.Error("want a growth of at most 1.5")
	}
	if *doc != "" {
		if err := generated.Write(*doc, "make bench-leaves", table+"\n"+generated.Machine()+"."); err != nil {
			t.Error(err)
		}
	}
	if last.running < last.leaves {
		lastLine = fmt.Sprintf("shortcut: %d leaves crash once they are attached; they stay in the directories and the ledger, and have no sessions or renewals\n", last.leaves-last.running)
	}
	lastLine += fmt.Sprintf("leaves: %d joined, dials %d/%d, heap x %.2f, traffic x %.2f, join x %.2f\n", last.leaves, last.dialled, last.dials, heap, traffic, join)
}

// member is a gateway or a leaf that echoes on TCP port 7.
type member struct {
	*overlay.Mesh
	host *overlaytest.Host
}

type world struct {
	t        *testing.T
	network  *overlaytest.Network
	hosts    atomic.Int64
	ticket   overlay.Ticket
	gateways []member
	leaves   []member
}

func measure(t *testing.T, n int) result {
	w := &world{t: t, network: overlaytest.NewNetwork(overlaytest.Options{Link: overlaytest.Link{Delay: rtt / 2}, Seed: 1})}
	r, empty := result{running: n}, heap()
	if n > 1000 { // a running leaf costs about a second of CPU time
		r.running = min(n, *running)
	}
	defer func() {
		crash(slices.Concat(w.leaves, w.gateways))
		time.Sleep(5 * time.Minute) // memberlist's timers end
	}()
	w.found()
	began := time.Now()
	w.joinLeaves(n-r.running, false)
	w.joinLeaves(r.running-timedJoins, true)
	t.Logf("%d leaves joined in %v of virtual time", n-timedJoins, time.Since(began).Round(time.Second))
	time.Sleep(time.Minute)
	r.joinBytes, r.joinCPU = w.costOfAJoin()

	// The median of some pairs, which have no session yet.
	var extra []time.Duration
	for i := range 11 {
		from, to := w.leaves[i], w.leaves[len(w.leaves)-1-i]
		first := w.timeDial(from, to)
		extra = append(extra, first-w.timeDial(from, to))
	}
	slices.Sort(extra)
	r.firstDial = float64(extra[len(extra)/2]) / float64(rtt)

	conns := w.dialPartners()
	time.Sleep(min(*window, time.Minute))
	fromGateways := sent(w.gateways)
	fromLeaves, _ := cost(w.leaves, func() { time.Sleep(*window) })
	r.leafTraffic = fromLeaves / window.Seconds() / float64(r.running)
	r.gatewayTraffic = (sent(w.gateways) - fromGateways) / window.Seconds() / gateways
	r.dials, r.dialled = len(conns), countEchoes(conns)
	for _, l := range w.gateways[gateways-1].Limits() {
		if l.Name == "leaves" {
			r.leaves = l.Used
		}
	}
	if r.leaves != n {
		t.Errorf("the directory of a gateway has %d of %d leaves", r.leaves, n)
	}
	r.revocation = w.timeRevocation(w.leaves[0], w.leaves[1])

	all := heap()
	crash(w.leaves)
	clear(conns)
	clear(w.leaves)
	w.leaves = nil
	time.Sleep(20 * time.Second) // their timers end; the gateways keep their sessions for minutes
	rest := heap()
	r.leafHeap, r.gatewayHeap = (all-rest)/float64(r.running), (rest-empty)/gateways
	return r
}

// costOfAJoin returns the bytes that the gateways and a new leaf send, and the CPU time of all members. It subtracts the
// mean of a quiet window before and after the joins. The garbage collector pauses, because one cycle costs more than all joins.
func (w *world) costOfAJoin() (float64, time.Duration) {
	runtime.GC()
	defer debug.SetGCPercent(debug.SetGCPercent(-1))
	before, beforeCPU := cost(w.gateways, func() { time.Sleep(joinWindow) })
	busy, busyCPU := cost(w.gateways, func() {
		over := time.After(joinWindow)
		w.joinLeaves(timedJoins, true)
		<-over
	})
	busy += sent(w.leaves[len(w.leaves)-timedJoins:])
	after, afterCPU := cost(w.gateways, func() { time.Sleep(joinWindow) })
	return (busy - (before+after)/2) / timedJoins, (busyCPU - (beforeCPU+afterCPU)/2) / timedJoins
}

func (w *world) must(err error) {
	w.t.Helper()
	if err != nil {
		w.t.Fatal(err)
	}
}

func (w *world) found() {
	store := new(overlay.MemStore)
	_, err := overlay.Init(store, overlay.InitRequest{Mesh: "lab", Site: "site0", Prefixes: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/24")}})
	w.must(err)
	issuer, err := w.open(w.newHost(), store)
	w.must(err)
	for w.gateways = []member{issuer}; len(w.gateways) < gateways; {
		i := len(w.gateways)
		ticket, err := issuer.Ticket(overlay.TicketRequest{Site: fmt.Sprint("site", i), Prefixes: []netip.Prefix{netip.MustParsePrefix(fmt.Sprintf("10.0.%d.0/24", i))}})
		w.must(err)
		g, err := w.join(ticket)
		w.must(err)
		w.gateways = append(w.gateways, g)
	}
	w.ticket, err = issuer.Ticket(overlay.TicketRequest{Site: "app", Uses: overlay.UnlimitedUses, Leaf: true, Pool: netip.MustParsePrefix("10.200.0.0/16")})
	w.must(err)
	time.Sleep(30 * time.Second)
}

func (w *world) newHost() *overlaytest.Host {
	return w.network.Host(overlaytest.Underlay(int(w.hosts.Add(1))))
}

func (w *world) join(ticket overlay.Ticket) (member, error) {
	host, store := w.newHost(), new(overlay.MemStore)
	if _, err := overlay.Join(w.t.Context(), store, ticket, overlay.JoinOptions{ListenPacket: host.ListenPacket}); err != nil {
		return member{}, err
	}
	return w.open(host, store)
}

func (w *world) open(host *overlaytest.Host, store overlay.Store) (member, error) {
	m, err := overlay.Open(w.t.Context(), overlay.Config{Store: store, Port: overlay.DefaultPort, ListenPacket: host.ListenPacket, LocalAddrs: host.Addrs})
	if err != nil {
		return member{}, err
	}
	l, err := m.Listen("tcp", ":7")
	if err == nil {
		go serveEcho(l)
	}
	return member{m, host}, err
}

func serveEcho(l net.Listener) {
	for c, err := l.Accept(); err == nil; c, err = l.Accept() {
		go func() {
			_, _ = io.CopyBuffer(struct{ io.Writer }{c}, struct{ io.Reader }{c}, make([]byte, 16))
			_ = c.Close()
		}()
	}
}

func echo(c net.Conn, timeout time.Duration) error {
	_ = c.SetDeadline(time.Now().Add(timeout))
	_, _ = c.Write([]byte{1}) // the read fails too
	_, err := c.Read(make([]byte, 1))
	return err
}

// joinLeaves returns when n more leaves are attached.
func (w *world) joinLeaves(n int, keep bool) {
	var joins errgroup.Group
	var mu sync.Mutex
	joins.SetLimit(joinsAtOnce)
	for range n {
		joins.Go(func() error {
			leaf, err := w.join(w.ticket)
			if err != nil {
				return err
			}
			for began := time.Now(); len(leaf.Self().Homes) == 0 && err == nil; time.Sleep(rtt) {
				if time.Since(began) > time.Minute {
					err = fmt.Errorf("a leaf is not attached: %+v", leaf.Status())
				}
			}
			if !keep {
				crash([]member{leaf})
				return err
			}
			mu.Lock()
			defer mu.Unlock()
			w.leaves = append(w.leaves, leaf)
			return err
		})
	}
	w.must(joins.Wait())
}

func crash(members []member) {
	var wg sync.WaitGroup
	for _, m := range members {
		m.host.Crash()
		wg.Go(func() { _ = m.Close() }) // its connections are not acknowledged
	}
	wg.Wait()
}

func (w *world) dial(from, to member) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(w.t.Context(), 30*time.Second)
	defer cancel()
	return from.DialContext(ctx, "tcp", to.Self().Gateway+":7")
}

func (w *world) timeDial(from, to member) time.Duration {
	began := time.Now()
	c, err := w.dial(from, to)
	w.must(err)
	defer c.Close()
	return time.Since(began)
}

// dialPartners connects each leaf to some others within ten seconds. A dial that failed is nil.
func (w *world) dialPartners() []net.Conn {
	conns := make([]net.Conn, len(w.leaves)*partners)
	var wg sync.WaitGroup
	for i := range conns {
		wg.Go(func() {
			time.Sleep(rand.N(10 * time.Second))
			from := i / partners
			var err error
			if conns[i], err = w.dial(w.leaves[from], w.leaves[(from+1+i%partners)%len(w.leaves)]); err != nil {
				w.t.Log(err)
			}
		})
	}
	wg.Wait()
	return conns
}

func countEchoes(conns []net.Conn) int {
	var n atomic.Int64
	var wg sync.WaitGroup
	for _, c := range conns {
		if c == nil {
			continue
		}
		wg.Go(func() {
			if echo(c, 5*time.Second) == nil {
				n.Add(1)
			}
		})
	}
	wg.Wait()
	return int(n.Load())
}

// timeRevocation removes a leaf, and waits until a peer's connection to it ends.
func (w *world) timeRevocation(peer, leaf member) time.Duration {
	c, err := w.dial(peer, leaf)
	w.must(err)
	defer c.Close()
	issuer, err := w.gateways[0].Issuer()
	w.must(err)
	began := time.Now()
	_, err = issuer.Remove(leaf.Self().Gateway)
	w.must(err)
	_ = c.SetDeadline(began.Add(time.Minute))
	_, _ = c.Read(make([]byte, 1))
	return time.Since(began).Round(10 * time.Millisecond)
}

func sent(members []member) (bytes float64) {
	for _, m := range members {
		s := m.host.Stats()
		bytes += float64(s.Bytes + 28*s.Packets)
	}
	return bytes
}

// cost returns the bytes that some members send during f, and the CPU time of the process.
func cost(members []member, f func()) (float64, time.Duration) {
	var a, b syscall.Rusage
	before := sent(members)
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &a) // never fails with these arguments
	f()
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &b)
	return sent(members) - before, time.Duration(b.Utime.Nano() - a.Utime.Nano())
}

// heap returns the live heap in KiB. The second collection empties the pools.
func heap() float64 {
	var m runtime.MemStats
	runtime.GC()
	runtime.GC()
	runtime.ReadMemStats(&m)
	return float64(m.HeapAlloc) / 1024
}

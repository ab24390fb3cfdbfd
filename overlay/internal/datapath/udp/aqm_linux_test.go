package udp

import (
	"cmp"
	"net/netip"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/conn"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/codel"
)

func TestReceiverBoundsTheWaitingTime(t *testing.T) {
	const ms = time.Millisecond
	for name, row := range map[string]struct {
		delay, lasts, rtt time.Duration
		falls             time.Duration // the delay, each millisecond
		gap               time.Duration // between two datagrams; 0 means a millisecond
		emptyEvery        int
		size              int
		tos               byte
		marks, drops      int
	}{
		"short queue":                  {delay: ms, lasts: time.Second, size: 1400},
		"burst":                        {delay: 90 * ms, lasts: 90 * ms, size: 1400},
		"slow host that keeps up":      {delay: 90 * ms, lasts: time.Second, emptyEvery: 50, size: 1400},
		"standing queue":               {delay: 10 * ms, lasts: 300 * ms, size: 1400, drops: 3},
		"standing queue, ECN":          {delay: 10 * ms, lasts: 300 * ms, size: 1400, tos: ECT0, marks: 3},
		"standing queue, pings":        {delay: 30 * ms, lasts: 300 * ms, size: 116},
		"sender that keeps its speed":  {delay: 30 * ms, lasts: 300 * ms, size: 1400, tos: ECT0, drops: 200},
		"flood of short packets":       {delay: 60 * ms, gap: ms / 100, lasts: 120 * ms, size: 116, drops: 2000},
		"flood at a slow host":         {delay: 1100 * ms, lasts: 1200 * ms, size: 116, drops: 200},
		"acknowledgements at a hub":    {delay: 100 * ms, gap: ms / 4, lasts: 2 * time.Second, size: 116},
		"host that is often paused":    {delay: 150 * ms, gap: 150 * ms, lasts: 900 * ms, size: 1400, tos: ECT0, marks: 5},
		"nearby sender on a busy host": {delay: 30 * ms, lasts: 90 * ms, rtt: ms, size: 1400},
		"nearby sender at full speed":  {delay: 30 * ms, lasts: 20 * ms, rtt: ms, size: 64 << 10, drops: 3},
		"backlog of a pause":           {delay: 100 * ms, falls: 2 * ms, lasts: 50 * ms, rtt: ms, size: 64 << 10},
		"distant sender at full speed": {delay: 30 * ms, lasts: 90 * ms, rtt: 50 * ms, size: 64 << 10},
		"short packets on a busy host": {delay: 60 * ms, lasts: 300 * ms, size: 116},
	} {
		var (
			a      aqm
			counts [3]int
		)
		gap := cmp.Or(row.gap, ms)
		for i := range int(row.lasts / gap) {
			if row.emptyEvery > 0 && i%row.emptyEvery == 0 {
				a.observeEmpty()
			}
			a.observe(time.Duration(i)*gap, row.delay-time.Duration(i)*row.falls, row.rtt, row.size)
			counts[a.decide(row.size, row.tos, share{fraction: 1, heavy: true})]++
		}
		if counts[mark] != row.marks || counts[drop] != row.drops {
			t.Errorf("%s: %d marks and %d drops, want %d and %d", name, counts[mark], counts[drop], row.marks, row.drops)
		}
	}
}

func TestUnresponsiveSenderIsDroppedOnlyAfterTheGrace(t *testing.T) {
	a := aqm{grace: windowGrace}
	a.observeEmpty()
	for now := time.Duration(0); now < 2*windowGrace; now += 10 * time.Millisecond {
		a.observe(now, 2*maxBulkDelay, 0, bulkSize)
		dropped := a.decide(bulkSize, ECT0, share{fraction: 1, heavy: true}) == drop
		if want := now >= codel.Interval+windowGrace; dropped != want {
			t.Fatalf("after %v: dropped is %t, want %t", now, dropped, want)
		}
	}
}

// openIdle opens a Bind that the test reads itself.
func openIdle(t *testing.T, overloads *atomic.Uint64) (b *Bind, self *Endpoint, read func() (datagram []byte, from conn.Endpoint)) {
	t.Helper()
	b = NewBind(Config{IsData: func(b []byte) bool { return b[0] == 4 }, Overloads: overloads})
	fns, port, err := b.Open(0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = b.Close() })
	bufs, sizes, eps := memory(1, 2000)
	return b, EndpointOf(netip.AddrPortFrom(netip.MustParseAddr("127.0.0.1"), port)), func() ([]byte, conn.Endpoint) {
		if _, err := fns[0](bufs, sizes, eps); err != nil {
			t.Fatal(err)
		}
		return bufs[0][:sizes[0]], eps[0]
	}
}

// awaitTimestamps waits until the kernel notes times of arrival, which it begins a moment after the first
// socket has asked for it (net_enable_timestamp). Until then it gives the time of reading.
func awaitTimestamps(t *testing.T) {
	t.Helper()
	c, err := openConn(listen, netip.MustParseAddrPort("127.0.0.1:0"), &Config{IsData: func([]byte) bool { return false }})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	for r := c.Readers()[0]; ; {
		_, err := c.Send([][]byte{{0}}, EndpointOf(c.LocalAddr()))
		sent := time.Now().UnixNano()
		if _, _, e := r.Next(); err != nil || e != nil {
			t.Fatal(err, e)
		}
		if parseControl(r.control[:r.messages[0].hdr.Controllen]).arrival <= sent {
			return
		}
	}
}

// The sleeps only make datagrams old; longer ones change nothing.
func TestOverloadDropsDataAndKeepsControl(t *testing.T) {
	b, self, read := openIdle(t, nil)
	awaitTimestamps(t)
	long := func(first byte) []byte { return append([]byte{first}, make([]byte, bulkSize-1)...) }
	const steps = int(codel.Interval/maxReadGap) + 1
	slowlyRead := slices.Repeat([][]byte{{0x80}}, steps)
	for _, datagram := range append(slowlyRead, []byte{0x80}, long(4), long(4), []byte{4}, long(0x80)) {
		if err := b.Send([][]byte{datagram}, self); err != nil {
			t.Fatal(err)
		}
	}
	time.Sleep(2 * receiveTarget)
	for range slowlyRead {
		read()
		time.Sleep(maxReadGap)
	}
	for i, want := range []int{1, 0, 0, 1, bulkSize} {
		if got, _ := read(); len(got) != want {
			t.Errorf("datagram %d has %d bytes, want %d", i, len(got), want)
		}
	}
	if got := b.Counters(); got != (Counters{Delayed: 2}) {
		t.Errorf("%+v", got)
	}
}

func TestOverloadsAreCountedForAReaderThatAsks(t *testing.T) {
	var overloads atomic.Uint64
	b, self, read := openIdle(t, &overloads)
	awaitTimestamps(t)
	if err := b.Send([][]byte{{4}, {4, 0}, append([]byte{4}, make([]byte, bulkSize)...)}, self); err != nil {
		t.Fatal(err)
	}
	time.Sleep(2 * receiveTarget)
	read()
	time.Sleep(110 * time.Millisecond)
	read()
	read()
	if overloads.Load() == 0 || b.Counters() != (Counters{}) {
		t.Errorf("%d overloads, %+v", overloads.Load(), b.Counters())
	}
}

func TestFullReceiveBufferIsCounted(t *testing.T) {
	b, self, read := openIdle(t, nil)
	_ = b.open.Load().v4.raw.Control(func(fd uintptr) { setBuffer(int(fd), unix.SO_RCVBUFFORCE, unix.SO_RCVBUF, 0) })
	const sent = 50
	for range sent {
		if err := b.Send([][]byte{make([]byte, 1000)}, self); err != nil {
			t.Fatal(err)
		}
	}
	arrived := 1
	read() // makes room
	if err := b.Send([][]byte{{0x80}}, self); err != nil {
		t.Fatal(err)
	}
	for got, _ := read(); len(got) != 1; got, _ = read() {
		arrived++
	}
	if got := b.Counters().BufferFull; got == 0 || int(got) != sent-arrived {
		t.Errorf("%d drops counted; %d of %d arrived", got, arrived, sent)
	}
}

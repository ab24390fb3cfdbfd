package path

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
)

func port(addr string, n int) via.Path {
	return via.Direct(netip.AddrPortFrom(netip.MustParseAddr(addr), uint16(1000+n)))
}

// probeTimes records when each address was last probed, and the longest pause before a probe.
type probeTimes struct {
	net     *network
	last    map[string]time.Time
	longest map[string]time.Duration
}

func recordProbeTimes(n *network) *probeTimes {
	times := &probeTimes{net: n, last: make(map[string]time.Time), longest: make(map[string]time.Duration)}
	n.unrecorded = true
	n.sends = func(_ *host, _ trust.GatewayID, addr string) {
		if last, ok := times.last[addr]; ok {
			times.longest[addr] = max(times.longest[addr], time.Since(last))
		}
		times.last[addr] = time.Now()
	}
	return times
}

// pause returns the longest time for which a path got no probe after its first probe.
func (p *probeTimes) pause(path via.Path) time.Duration {
	p.net.mu.Lock()
	defer p.net.mu.Unlock()
	addr := path.Name().String()
	return max(p.longest[addr], time.Since(p.last[addr]))
}

// Four peers have full records and share two IP addresses. Their probes and other hints trigger checks all the time.
func TestEveryAddressGetsItsTurnWhateverTriggersChecks(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	for seed := range uint64(10) {
		synctest.Test(t, func(t *testing.T) {
			random := rand.New(rand.NewPCG(seed, 0))
			n := newNetwork(t)
			times := recordProbeTimes(n)
			a := n.add(1, Config{}, "192.0.2.1:51820")
			n.run(a)
			const peers = 4
			var all []Candidate
			for i := range peers {
				list := []Candidate{{port("198.51.100.1", i), Validated}, {port("192.168.1.2", i), Record}}
				for k := range 6 {
					list = append(list, Candidate{port(fmt.Sprint("10.0.", i, ".", k+1), 0), Record})
				}
				a.prober.SetPeer(gatewayID(10+i), list)
				all = append(all, list...)
			}
			for range 2000 {
				id := gatewayID(10 + random.IntN(1+random.IntN(peers)))
				switch random.IntN(5) {
				case 0:
					a.prober.ProbeAll(id)
				case 1:
					a.prober.ProbeUnreachable(id)
				case 2:
					a.prober.Moved()
				default:
					a.prober.OnProbe(id, trust.BootID{1})
					a.prober.OnProbeFrom(id, port("198.51.100.1", 100+random.IntN(2)))
				}
				pass(time.Duration(random.Int64N(int64(300 * time.Millisecond))))
			}
			// An address waits for one token of its IP address for each other address there, at the worst.
			const limit = fastRetry + 3*peers*time.Second
			for _, c := range all {
				if pause := times.pause(c.Via); pause > limit {
					t.Errorf("seed %d: %v got no probe for %v, want at most %v", seed, c.Via, pause, limit)
				}
			}
		})
	}
}

func TestNewAddressIsCheckedAtOnceAfterTriggeredChecks(t *testing.T) {
	t.Parallel()
	for name, tell := range map[string]func(a, b *host){
		"in a record":       func(a, b *host) { a.knows(b) },
		"source of a probe": func(a, b *host) { a.prober.OnProbeFrom(b.id, via.Direct(b.addrs[0])) },
		"second of two sources": func(a, b *host) {
			a.prober.OnProbeFrom(b.id, port("203.0.113.1", 0))
			a.prober.OnProbeFrom(b.id, via.Direct(b.addrs[0]))
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			n := newNetwork(t)
			a, b := n.add(1, Config{}, "192.0.2.1:51820"), n.add(2, Config{}, "198.51.100.1:51820")
			n.run(a)
			a.knows(b, "10.0.0.2:51820", "10.0.1.2:51820")
			for range 300 {
				a.prober.OnProbe(b.id, b.boot)
				pass(time.Second)
			}
			tell(a, b)
			pass(100 * time.Millisecond)
			if p, _ := a.prober.Path(b.id); !p.Alive {
				t.Errorf("%s: no path; addresses %+v", name, a.prober.Addresses(b.id))
			}
		})
	}
}

func TestRetryIntervalOfAnUnreachablePeer(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name        string
		metered     bool
		others      int
		busy        bool
		outage      time.Duration
		least, most time.Duration
	}{
		{name: "small mesh", outage: 50 * time.Minute, least: fastRetry, most: fastRetry},
		{name: "long outage", outage: 2 * time.Hour, least: slowRetry, most: slowRetry},
		{name: "idle and metered", metered: true, outage: 50 * time.Minute, least: slowRetry, most: slowRetry},
		{name: "busy in a large mesh", others: 96, busy: true, outage: 10 * time.Minute, least: fastRetry, most: fastRetry},
		{name: "idle in a large mesh", others: 96, outage: 50 * time.Minute, least: 80 * time.Second, most: 82 * time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
			n := newNetwork(t)
			times := recordProbeTimes(n)
			a, id, silent := n.add(1, Config{Metered: tt.metered}, "192.0.2.1:51820"), gatewayID(2), port("198.51.100.2", 0)
			n.run(a)
			a.strangers(tt.others)
			a.prober.SetPeer(id, []Candidate{{port("198.51.100.1", 0), Validated}, {silent, Record}})
			for range tt.outage / maxPathInterval {
				if tt.busy {
					a.prober.Used(id)
				}
				pass(maxPathInterval)
			}
			if pause := times.pause(silent); pause < tt.least || pause > tt.most+minRoundInterval {
				t.Errorf("%s: the longest pause is %v, want %v to %v", tt.name, pause, tt.least, tt.most)
			}
		})
	}
}

func TestRelaysAreSearchedInEveryRetryInterval(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n, a, b, relays := apart(t)
		pass(time.Minute)
		n.setDark("198.51.100.1", true)
		pass(time.Minute)
		n.mu.Lock()
		times := recordProbeTimes(n)
		n.mu.Unlock()
		pass(5 * time.Minute)
		for _, r := range relays {
			if pause := times.pause(via.Relayed(r.id, b.id)); pause > fastRetry+minRoundInterval {
				t.Errorf("no probe through %s for %v; addresses %+v", r.id.Short(), pause, a.prober.Addresses(b.id))
			}
		}
	})
}

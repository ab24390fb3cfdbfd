package natbox

import (
	"math/rand/v2"
	"net/netip"
	"strings"
	"testing"
	"time"
)

var (
	public = netip.MustParseAddr("203.0.113.7")
	began  = time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
)

// kinds are all combinations of what the options choose between.
func kinds() []Options {
	var all []Options
	for mapping := EndpointIndependent; mapping <= AddressAndPortDependent; mapping++ {
		for filtering := EndpointIndependent; filtering <= AddressAndPortDependent; filtering++ {
			for ports := KeepPorts; ports <= ChangePorts; ports++ {
				for _, flag := range []bool{false, true} {
					all = append(all, Options{Mapping: mapping, Filtering: filtering, Ports: ports, Hairpin: flag, InboundRefresh: flag})
				}
			}
		}
	}
	return all
}

func inside(host byte, port uint16) netip.AddrPort {
	return netip.AddrPortFrom(netip.AddrFrom4([4]byte{192, 168, 1, host}), port)
}

func outside(host byte, port uint16) netip.AddrPort {
	return netip.AddrPortFrom(netip.AddrFrom4([4]byte{198, 51, 100, host}), port)
}

// lab is a NAT whose time a test moves.
type lab struct {
	t   testing.TB
	o   Options
	box *Box
	now time.Time
}

func newLab(t testing.TB, o Options) *lab { return &lab{t: t, o: o, box: New(public, o), now: began} }

// out returns as what a datagram from inside is seen.
func (l *lab) out(from, to netip.AddrPort) netip.AddrPort {
	l.t.Helper()
	f, v := l.box.Out(Flow{UDP, from, to}, l.now)
	if v != Passed || f.To != to || f.From.Addr() != public {
		l.t.Fatalf("%+v: %v to %v: verdict %d, %v to %v", l.o, from, to, v, f.From, f.To)
	}
	return f.From
}

// lets reports whether a datagram from outside gets in, which then must reach want with its source unchanged.
func (l *lab) lets(from, to, want netip.AddrPort) bool {
	l.t.Helper()
	f, v := l.box.In(Flow{UDP, from, to}, l.now)
	if v == Passed && (f.To != want || f.From != from) {
		l.t.Errorf("%+v: %v to %v went from %v to %v, want %v", l.o, from, to, f.From, f.To, want)
	}
	return v == Passed
}

// RFC 4787, REQ-1, and the definitions of section 4.1: when the public address and port of one socket are the same.
func TestREQ1MappingDependsOnWhatItSays(t *testing.T) {
	for _, o := range kinds() {
		if o.Ports == SeizePorts && o.Mapping != EndpointIndependent {
			continue // each destination takes the port from the one before
		}
		l := newLab(t, o)
		first := l.out(inside(1, 4000), outside(1, 1))
		for _, c := range []struct {
			to   netip.AddrPort
			same bool
		}{
			{outside(1, 1), true},
			{outside(1, 2), o.Mapping != AddressAndPortDependent},
			{outside(2, 1), o.Mapping == EndpointIndependent},
		} {
			if got := l.out(inside(1, 4000), c.to); (got == first) != c.same {
				t.Errorf("%+v: %v is first seen as %v, then at %v as %v", o, inside(1, 4000), first, c.to, got)
			}
		}
	}
}

// REQ-3: two sockets never share a public port. REQ-3a: ports below 1024 stay there, others stay above. REQ-4: odd
// ports stay odd, even ones even.
func TestREQ3And4PortsAreNobodyElsesAndOfTheirRangeAndParity(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	for _, o := range kinds() {
		l := newLab(t, o)
		owners := make(map[netip.AddrPort]netip.AddrPort)
		for range 500 {
			port := uint16(1 + random.IntN(40)) // small: they collide
			if random.IntN(2) == 0 {
				port += 2000
			}
			from, to := inside(byte(random.IntN(5)), port), outside(byte(random.IntN(3)), 9)
			seen := l.out(from, to)
			if owner, taken := owners[seen]; taken && owner != from && o.Ports != SeizePorts {
				t.Fatalf("%+v: REQ-3: %v and %v are both seen as %v", o, owner, from, seen)
			}
			owners[seen] = from
			if (seen.Port() < 1024) != (port < 1024) {
				t.Fatalf("%+v: REQ-3a: %v is seen as %v", o, from, seen)
			}
			if seen.Port()%2 != port%2 {
				t.Fatalf("%+v: REQ-4: %v is seen as %v", o, from, seen)
			}
		}
	}
}

// Section 4.2.1: what happens to the port of the inside, and when somebody else has it.
func TestPortsAreKeptSeizedOrChanged(t *testing.T) {
	for _, c := range []struct {
		ports                       Ports
		firstKept, secondKept, ends bool
	}{{KeepPorts, true, false, false}, {SeizePorts, true, true, true}, {ChangePorts, false, false, false}} {
		l := newLab(t, Options{Ports: c.ports})
		first, second := l.out(inside(1, 4000), outside(1, 1)), l.out(inside(2, 4000), outside(1, 1))
		if (first.Port() == 4000) != c.firstKept || (second.Port() == 4000) != c.secondKept {
			t.Errorf("way %d: seen as %v and %v", c.ports, first, second)
		}
		owner := inside(1, 4000)
		if c.ends {
			owner = inside(2, 4000)
		}
		if !l.lets(outside(1, 1), first, owner) {
			t.Errorf("way %d: no answer comes in", c.ports)
		}
	}
}

// REQ-5: a mapping lives for two minutes without traffic at least. REQ-6: traffic from inside prolongs it. REQ-6a:
// traffic from outside may.
func TestREQ5And6MappingsLastAndAreProlonged(t *testing.T) {
	const timeout = 2 * time.Minute
	for _, o := range kinds() {
		l := newLab(t, o)
		from, to := inside(1, 4000), outside(1, 1)
		seen := l.out(from, to)
		l.now = l.now.Add(timeout)
		if !l.lets(to, seen, from) {
			t.Errorf("%+v: REQ-5: gone after %v", o, timeout)
		}
		l.now = l.now.Add(time.Second)
		if l.lets(to, seen, from) != o.InboundRefresh {
			t.Errorf("%+v: REQ-6a: traffic from outside prolonged it: %v", o, !o.InboundRefresh)
		}
		seen = l.out(from, to)
		for range 5 {
			l.now = l.now.Add(timeout)
			if again := l.out(from, to); again != seen {
				t.Errorf("%+v: REQ-6: seen as %v, later as %v", o, seen, again)
			}
		}
		if l.now = l.now.Add(timeout); !l.lets(to, seen, from) {
			t.Errorf("%+v: REQ-6: traffic from inside did not prolong it", o)
		}
	}
}

// REQ-8 and the definitions of section 5: who gets in.
func TestREQ8FilterDependsOnWhatItSays(t *testing.T) {
	for _, o := range kinds() {
		l := newLab(t, o)
		from := inside(1, 4000)
		seen := l.out(from, outside(1, 1))
		for _, c := range []struct {
			name   string
			sender netip.AddrPort
			want   bool
		}{
			{"who was sent to", outside(1, 1), true},
			{"another port of who was sent to", outside(1, 2), o.Filtering != AddressAndPortDependent},
			{"a stranger", outside(2, 1), o.Filtering == EndpointIndependent},
		} {
			if got := l.lets(c.sender, seen, from); got != c.want {
				t.Errorf("%+v: %s gets in: %v", o, c.name, got)
			}
		}
	}
}

// REQ-9: those inside reach each other at their public addresses. REQ-9a: and see each other's.
func TestREQ9HairpinShowsThePublicSource(t *testing.T) {
	for _, o := range kinds() {
		if o.Ports == SeizePorts {
			continue // the second would take a port from itself
		}
		l := newLab(t, o)
		a, b := inside(1, 4000), inside(2, 5000)
		seenB := l.out(b, outside(1, 1))
		// b lets a in by sending to where a is seen, as in hole punching.
		seenA := l.out(a, outside(1, 1))
		l.box.Out(Flow{UDP, b, seenA}, l.now)
		f, v := l.box.Out(Flow{UDP, a, seenB}, l.now)
		switch {
		case !o.Hairpin && v != Dropped:
			t.Errorf("%+v: got %d, %v", o, v, f)
		case o.Hairpin && (o.Mapping == EndpointIndependent || o.Filtering == EndpointIndependent):
			if v != Passed || f.To != b || f.From.Addr() != public {
				t.Errorf("%+v: REQ-9: verdict %d, %v", o, v, f)
			}
		}
	}
}

// REQ-11: how a NAT behaves does not change when ports collide, and not when its table is full.
func TestREQ11CollisionsChangeNoBehaviour(t *testing.T) {
	for _, o := range kinds() {
		if o.Ports == SeizePorts {
			continue // section 4.2.1 describes it, REQ-11 forbids it
		}
		l := newLab(t, o)
		for host := byte(1); host <= 4; host++ {
			from := inside(host, 4000)
			first := l.out(from, outside(1, 1))
			if same := l.out(from, outside(2, 1)) == first; same != (o.Mapping == EndpointIndependent) {
				t.Errorf("%+v: host %d has one port for two destinations: %v", o, host, same)
			}
			if got := l.lets(outside(3, 1), first, from); got != (o.Filtering == EndpointIndependent) {
				t.Errorf("%+v: a stranger reaches host %d: %v", o, host, got)
			}
		}
	}
}

func TestFullTableRefusesWhatIsNewUntilSomethingEnds(t *testing.T) {
	for _, o := range kinds() {
		o.Limit = 100
		l := newLab(t, o)
		old := inside(1, 4000)
		seen := l.out(old, outside(1, 1))
		refused := 0
		for i := range uint16(1000) {
			if _, v := l.box.Out(Flow{UDP, inside(2, 10000+2*i), outside(1, 1)}, l.now); v == Dropped {
				refused++
			}
		}
		if l.box.table.entries > o.Limit || refused < 900 {
			t.Errorf("%+v: %d entries, %d of 1000 refused", o, l.box.table.entries, refused)
		}
		if again := l.out(old, outside(1, 1)); again != seen {
			t.Errorf("%+v: what was there is seen as %v, then as %v", o, seen, again)
		}
		l.now = l.now.Add(3 * time.Minute)
		l.out(inside(3, 4000), outside(1, 1))
		if n := l.box.table.entries; n > 2 {
			t.Errorf("%+v: %d entries after all but one have ended", o, n)
		}
	}
}

func TestNoFreePortIsADrop(t *testing.T) {
	l := newLab(t, Options{Ports: ChangePorts})
	for host := range byte(2) {
		for port := uint16(1); port < 1024; port += 2 {
			_, v := l.box.Out(Flow{UDP, inside(host, port), outside(1, 1)}, l.now)
			if (v == Passed) != (host == 0) {
				t.Fatalf("port %d of host %d: verdict %d; want 512 odd ports for the first host and none for the second", port, host, v)
			}
		}
	}
}

func TestProtocolsHaveTheirOwnPortsAndLives(t *testing.T) {
	l := newLab(t, Options{})
	for _, c := range []struct {
		protocol Protocol
		life     time.Duration
	}{{ICMP, time.Minute}, {UDP, 2 * time.Minute}, {TCP, 124 * time.Minute}} {
		f, v := l.box.Out(Flow{c.protocol, inside(1, 4000), outside(1, 1)}, l.now)
		if v != Passed || f.From.Port() != 4000 {
			t.Errorf("protocol %d: verdict %d, %v", c.protocol, v, f)
		}
		back := Flow{c.protocol, f.To, f.From}
		if _, v := l.box.In(back, l.now.Add(c.life)); v != Passed {
			t.Errorf("protocol %d: gone after %v", c.protocol, c.life)
		}
		if _, v := l.box.In(back, l.now.Add(c.life+1)); v != Own {
			t.Errorf("protocol %d: still there after %v", c.protocol, c.life+1)
		}
	}
}

func TestForgetEndsAll(t *testing.T) {
	l := newLab(t, Options{Filtering: EndpointIndependent})
	seen := l.out(inside(1, 4000), outside(1, 1))
	l.box.Forget()
	if l.lets(outside(1, 1), seen, inside(1, 4000)) {
		t.Error("a mapping outlived the power failure")
	}
}

func TestValidateNamesEveryField(t *testing.T) {
	err := Options{Mapping: 4, Filtering: -1, Ports: 3, Timeout: -1, Limit: -1}.Validate()
	for _, field := range []string{"Mapping", "Filtering", "Ports", "Timeout", "Limit"} {
		if err == nil || !strings.Contains(err.Error(), field) {
			t.Errorf("%v: does not name %s", err, field)
		}
	}
	for _, o := range append(kinds(), Options{}) {
		if err := o.Validate(); err != nil {
			t.Errorf("%+v: %v", o, err)
		}
	}
}

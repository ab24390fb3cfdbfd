package fw

// Routed counts the packets of both address families just after the routing decision, since the table was installed.
type Routed struct {
	In, Out    int64  // to be forwarded out of and into the overlay
	Local      int64  // out of the overlay, for this host
	Generation uint64 // see Firewall.Generation
}

// Transit counts the packets of one address family that are to be forwarded, since the table was installed.
type Transit struct {
	In, Out     Direction // out of and into the overlay
	Requests    int64     // TCP and ICMP packets of In.Passed, which a host would answer
	Unreachable int64     // ICMP errors "destination unreachable" that have entered the overlay
}

// Direction counts the packets of one direction at successive hooks.
type Direction struct {
	Offered       int64 // before the rules of the host, without packets that the ACL denies; a lower bound, which can decrease
	Entered, Left int64 // before and after the rules of the forward hook
	Passed        int64 // after the last rule; Out also counts the gateway's own packets
	Tests         int64 // test packets that have passed the last rule, or that the forward hook has dropped; no other field counts them
}

// Since returns the increase of the counters since last, and stores the current counters in last.
func (t Transit) Since(last *Transit) Transit {
	t.In.Offered = max(t.In.Offered, last.In.Offered) // this counter can decrease
	was := *last
	*last = t
	return Transit{
		In:          t.In.minus(was.In),
		Out:         t.Out.minus(was.Out),
		Requests:    t.Requests - was.Requests,
		Unreachable: t.Unreachable - was.Unreachable,
	}
}

func (p Direction) minus(q Direction) Direction {
	return Direction{
		Offered: p.Offered - q.Offered,
		Entered: p.Entered - q.Entered,
		Left:    p.Left - q.Left,
		Passed:  p.Passed - q.Passed,
		Tests:   p.Tests - q.Tests,
	}
}

// The UDP payloads of the packets with which a gateway tests its own forwarding (docs/dev/forwarding-test.md). The table
// drops a test packet after the last rule of the host. A peer gains nothing by sending test packets, because they count
// only where a test packet of the gateway would count.
const (
	testPayload  = "planetmesh-test"
	TestInbound  = testPayload + "i"
	TestOutbound = testPayload + "o"
)

package fw

// Transit counts the packets of one address family that are to be forwarded, since the table was installed.
type Transit struct {
	In, Out     Direction // out of and into the overlay
	Requests    int64     // TCP and ICMP packets of In.Passed, which a host would answer
	Unreachable int64     // ICMP errors "destination unreachable" that have entered the overlay
}

// Direction counts the packets of one direction along their way.
type Direction struct {
	Offered       int64 // before the rules of the host, without those that the ACL denies; a lower bound, which can decrease
	Entered, Left int64 // before and after the rules of the forward hook
	Passed        int64 // after the last rule; Out also counts the gateway's own packets
	Tests         int64 // test packets after the last rule, and those that the forward hook has dropped
}

// Since returns what was counted after last, and advances last.
func (t Transit) Since(last *Transit) Transit {
	t.In.Offered = max(t.In.Offered, last.In.Offered)
	was := *last
	*last = t
	return Transit{t.In.minus(was.In), t.Out.minus(was.Out), t.Requests - was.Requests, t.Unreachable - was.Unreachable}
}

func (p Direction) minus(q Direction) Direction {
	return Direction{p.Offered - q.Offered, p.Entered - q.Entered, p.Left - q.Left, p.Passed - q.Passed, p.Tests - q.Tests}
}

// The UDP payloads of test packets. The table drops such a packet after the last rule of the host. A peer that sends
// one achieves nothing else, because the packet counts only where a test packet of the gateway would count.
const (
	testPayload  = "planetmesh-test"
	TestInbound  = testPayload + "i"
	TestOutbound = testPayload + "o"
)

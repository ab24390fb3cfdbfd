package fw

// Transit counts the forwarded packets of one address family since the table was installed.
type Transit struct {
	Offered           uint64 // have arrived from the overlay, before any other rule
	Inbound, Outbound uint64 // have passed every rule on their way out of and into the overlay; test packets count
	Entered, Left     uint64 // test packets before and after the rules of the forward hook
}

// The UDP payloads of test packets. The table drops such a packet after the last rule of the host. A peer that sends
// one achieves nothing else, because the packet counts only if it would have been forwarded.
const (
	testPayload  = "planetmesh-test"
	TestInbound  = testPayload + "i"
	TestOutbound = testPayload + "o"
)

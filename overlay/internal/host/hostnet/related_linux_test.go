package hostnet

import (
	"net/netip"
	"testing"
)

func tuple(from, to string) flowKey {
	return flowKey{from: netip.MustParseAddrPort(from), to: netip.MustParseAddrPort(to)}
}

// The client 192.168.1.2 has the address 10.200.1.2 in the mesh, and the outbound rules name that address.
func TestExpiredParentHasTheNATOfItsExpectedFlow(t *testing.T) {
	parent := tuple("192.168.1.2:5000", "10.2.0.9:69")
	fromClient := tuple("192.168.1.2:5000", "10.2.0.9:6000")
	fromServer := tuple("10.2.0.9:6000", "10.200.1.2:5000")
	for name, expected := range map[string]flowEntry{
		"the client opens the flow": {original: fromClient, reply: fromServer, parent: parent},
		"the server opens the flow": {original: fromServer, reply: fromClient, parent: parent},
	} {
		got := expected.presumedParent().connection()
		if got.NATFrom != fromServer.to.Addr() || got.NATTo != parent.to.Addr() || got.ToPort != 69 {
			t.Errorf("%s: the parent is %+v", name, got)
		}
	}
}

// With H.323, the call expects a control connection, which expects the media streams.
func TestFlowFollowsTheFirstConnectionOfAChainOfParents(t *testing.T) {
	call := tuple("10.1.0.2:5000", "10.2.0.9:1720")
	control := tuple("10.1.0.2:5001", "10.2.0.9:6000")
	known := relatedEntries{
		call:    {original: call, reply: call.reversed()},
		control: {original: control, reply: control.reversed(), parent: call},
	}
	if got := known.firstConnection(control); got.ToPort != 1720 {
		t.Errorf("the first connection is %+v", got)
	}
}

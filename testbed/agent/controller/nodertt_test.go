package controller

import (
	"encoding/json"
	"net/netip"
	"testing"
	"time"
)

func TestNodesAreGroupedByTheRTTThatBothEndsReport(t *testing.T) {
	agents := make(map[string]agent)
	address := func(i int) netip.Addr { return netip.AddrFrom4([4]byte{192, 0, 2, byte(i)}) }
	for i, row := range [][]time.Duration{ // in microseconds
		{10, 200, 80000, 30000, 0, 100},
		{300, 10, 81000, 30000, 0, 100},
		{80000, 80000, 10, 50000, 0, 100},
		{1, 1, 1, 1, 1, 1},  // n3 claims to be close to all nodes
		{0, 0, 0, 0, 10, 0}, // n4 reaches no other node
		{},                  // n5 has an older agent
	} {
		a := agent{nodeAddress: address(i).String()}
		a.RTTs = make(map[netip.Addr]time.Duration)
		for j, rtt := range row {
			if rtt > 0 {
				a.RTTs[address(j)] = rtt * time.Microsecond
			}
		}
		agents["n"+string(rune('0'+i))] = a
	}
	const want = `{"groups":[["n0","n1"],["n2"],["n3"],["n4"]],"microseconds":[[],[81000],[30000,50000],[0,0,0]]}`
	if got, _ := json.Marshal(nodeRTTs(agents)); string(got) != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
}

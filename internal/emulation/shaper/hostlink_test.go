package shaper

import (
	"testing"
	"time"
)

// drain returns the packets that leave until a time.
func drain(l *HostLink[int], until time.Duration) (left []departure) {
	for at, ok := l.Next(); ok && at <= until; at, ok = l.Next() {
		left = append(left, departure{int(l.Leave().ID), at})
	}
	return left
}

func TestHostLinkGivesFlowsEqualSharesInTheirOrder(t *testing.T) {
	l := HostLink[int]{Rate: 8_000_000, FlowQueue: ReceiveQueue}
	sizes := []int{1500, 500, 1000} // flow 0 offers 15 times the rate
	var sent, last [3]int
	for now, id := time.Duration(0), 0; now < 10*time.Second; now += 100 * time.Microsecond {
		for _, d := range drain(&l, now) {
			flow := d.Number % 3
			if d.Number < last[flow] {
				t.Fatalf("packet %d left after %d", d.Number, last[flow])
			}
			sent[flow], last[flow] = sent[flow]+sizes[flow], d.Number
		}
		for flow, size := range sizes {
			l.Arrive(flow, now, Packet{ID: uint64(id), Size: size})
			id++
		}
	}
	for _, bytes := range sent {
		near(t, "bytes of a flow", float64(bytes), 10e6/3, 5000)
	}
	if queue := Airtime(l.Rate, l.bytes); queue > 2*rateQueue {
		t.Errorf("%v are queued", queue)
	}
}

func TestSparseFlowWaitsForOnePacketOnly(t *testing.T) {
	l := HostLink[int]{Rate: 8_000_000, FlowQueue: SendQueue}
	for i := range 1600 {
		if !l.Arrive(i%16, 0, Packet{Size: 1000}) {
			t.Fatalf("packet %d was dropped", i)
		}
	}
	const now = 100*time.Millisecond + 1
	drain(&l, now)
	l.Arrive(16, now, Packet{ID: 1, Size: 100})
	if left := drain(&l, time.Minute); left[1] != (departure{1, 101100 * time.Microsecond}) {
		t.Errorf("the next packets are %v", left[:3])
	}
}

func TestFloodOfNewFlowsIsBounded(t *testing.T) {
	l := HostLink[int]{Rate: 8_000_000, FlowQueue: ReceiveQueue}
	for flow := range 200_000 {
		now := time.Duration(flow) * 50 * time.Microsecond
		drain(&l, now)
		l.Arrive(flow, now, Packet{Size: 100})
	}
	if len(l.waiting) > hostPackets || len(l.tags) > 3*hostPackets {
		t.Errorf("%d packets of %d flows", len(l.waiting), len(l.tags))
	}
}

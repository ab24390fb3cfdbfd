package netstack

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestTimerExpiresAfterThePacketsOfItsTimeSlot(t *testing.T) {
	const slot, rtt = 100 * time.Microsecond, 240 * time.Millisecond
	synctest.Test(t, func(t *testing.T) {
		s, err := New(1280, nil)
		if err != nil {
			t.Fatal(err)
		}
		defer s.TUN().Close()
		s.SendInOrder(slot)
		expired := make(chan time.Time)
		began := time.Now()
		timer := s.stack.Clock().AfterFunc(rtt, func() { expired <- time.Now() })
		first := (<-expired).Sub(began)
		timer.Reset(rtt)
		second := (<-expired).Sub(began)
		if first <= rtt || first >= rtt+slot || second <= 2*rtt || second >= 2*rtt+slot {
			t.Errorf("the timer has expired after %v and %v, want within the slots that begin at %v and %v", first, second, rtt, 2*rtt)
		}
	})
}

package rtt

import (
	"errors"
	"net/netip"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestSurveyReportsOnlyLastingChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const ms = time.Millisecond
		node, nodes, reports := netip.MustParseAddr("192.0.2.1"), make(chan []netip.Addr), make(chan time.Duration, 1)
		var path atomic.Int64
		go survey(t.Context(), nodes, func(rtts map[netip.Addr]time.Duration) { reports <- rtts[node] }, func(netip.Addr) (time.Duration, error) {
			if path.Load() == 0 {
				return 0, errors.New("no answer")
			}
			return time.Duration(path.Load()), nil
		})
		nodes <- []netip.Addr{node}
		synctest.Wait()
		for i, round := range []struct{ path, report time.Duration }{
			{0, 0}, {20 * ms, 20 * ms}, {21 * ms, 0}, {19 * ms, 0}, {90 * ms, 0}, {20 * ms, 0}, {0, 0}, {20 * ms, 0}, {80 * ms, 0}, {80 * ms, 80 * ms}, {ms, ms},
		} {
			path.Store(int64(round.path))
			time.Sleep(surveyPause)
			synctest.Wait()
			var got time.Duration
			if len(reports) > 0 {
				got = <-reports
			}
			if got != round.report {
				t.Errorf("round %d with an RTT of %v: reported %v, want %v", i, round.path, got, round.report)
			}
		}
	})
}

package announce

import (
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
)

// TestCloneThatRunsOnIsReportedAllTheTime: two machines with one identity and nothing
// new to publish supersede each other seldom, and neither takes the other for
// gone.
func TestCloneThatRunsOnIsReportedAllTheTime(t *testing.T) {
	var both [2]duplicateDetector
	now, order := time.Now(), record.Order{Generation: 1}
	publish := func(i int) {
		order.Sequence++
		both[i].published(order)
		both[1-i].observe(order, now)
	}
	for i := range 2 * duplicateRecords {
		publish(i % 2)
	}
	records := order.Sequence
	for range 3600 {
		now = now.Add(time.Second)
		for i := range both {
			if both[i].due(now) {
				publish(i)
			}
			if both[i].expire(now) || !both[i].clone {
				t.Fatalf("machine %d takes the other one for gone", i)
			}
		}
	}
	if got := order.Sequence - records; got < 10 || got > 60 {
		t.Errorf("%d records in an hour, want a few", got)
	}
}

// TestCloneThatComesBackIsReportedAtOnce, and one restored backup is no clone.
func TestCloneThatComesBackIsReportedAtOnce(t *testing.T) {
	var o duplicateDetector
	now := time.Now()
	if o.observe(record.Order{Generation: 1, Sequence: 1}, now) {
		t.Error("one foreign record is taken for a clone")
	}
	for n := range uint64(duplicateRecords) {
		o.observe(record.Order{Generation: 1, Sequence: 2 + n}, now)
	}
	o.published(record.Order{Generation: 1, Sequence: 100})
	if !o.clone || o.expire(now.Add(duplicateWindow-time.Second)) || !o.expire(now.Add(duplicateWindow)) {
		t.Error("a clone is not reported until it was silent for long enough")
	}
	if !o.observe(record.Order{Generation: 1, Sequence: 101}, now.Add(time.Hour)) {
		t.Error("a clone that is back is not reported")
	}
}

package gossip

import (
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	metrics "github.com/hashicorp/go-metrics"
)

// labelSink counts the writes with and without our label.
type labelSink struct {
	metrics.BlackholeSink
	mu       sync.Mutex
	labelled map[bool]int
}

func (s *labelSink) SetGaugeWithLabels(_ []string, _ float32, labels []metrics.Label) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.labelled[slices.Contains(labels, metrics.Label{Name: "library", Value: "planetmesh"})]++
}

func (s *labelSink) IncrCounterWithLabels(key []string, v float32, labels []metrics.Label) {
	s.SetGaugeWithLabels(key, v, labels)
}

func (s *labelSink) AddSampleWithLabels(key []string, v float32, labels []metrics.Label) {
	s.SetGaugeWithLabels(key, v, labels)
}

// docs/library.md promises both the label and the filter.
func TestProgramCanTellOurMetricsApartOrBlockThem(t *testing.T) {
	defer func() { _, _ = metrics.NewGlobal(&metrics.Config{}, new(metrics.BlackholeSink)) }()
	for _, blocked := range [][]string{nil, {"memberlist"}} {
		sink := &labelSink{labelled: make(map[bool]int)}
		if _, err := metrics.NewGlobal(&metrics.Config{FilterDefault: true, BlockedPrefixes: blocked}, sink); err != nil {
			t.Fatal(err)
		}
		synctest.Test(t, func(t *testing.T) {
			newMesh(newNetwork(t, time.Millisecond), 2, func(*Config) {})
			time.Sleep(time.Minute)
		})
		if sink.labelled[false] > 0 || (sink.labelled[true] > 0) != (blocked == nil) {
			t.Errorf("with %q blocked: %d writes with the label and %d without", blocked, sink.labelled[true], sink.labelled[false])
		}
	}
}

package metrics

import (
	"maps"
	"slices"
	"strings"

	dto "github.com/prometheus/client_model/go"
)

// families collects the metric families of one scrape.
//
// A prometheus.Registry would copy, hash and sort the labels of every sample. Here the samples of a peer share one
// slice of labels, and the callers keep label sets unique.
type families []*dto.MetricFamily

// family is a metric name with its samples.
type family struct{ *dto.MetricFamily }

// gauge adds a family, with the prefix meshd_.
func (fs *families) gauge(name, help string) family { return fs.add(dto.MetricType_GAUGE, name, help) }

// counter adds a family, with the prefix meshd_ and the suffix _total.
func (fs *families) counter(name, help string) family {
	return fs.add(dto.MetricType_COUNTER, name+"_total", help)
}

func (fs *families) add(kind dto.MetricType, name, help string) family {
	f := &dto.MetricFamily{Name: new("meshd_" + name), Help: &help, Type: &kind}
	*fs = append(*fs, f)
	return family{f}
}

// nonEmpty returns the families that have samples. Prometheus's encoders refuse an empty family.
func (fs *families) nonEmpty() []*dto.MetricFamily {
	return slices.DeleteFunc(*fs, func(f *dto.MetricFamily) bool { return len(f.Metric) == 0 })
}

// set adds a sample. The sample refers to the slice labels, and does not copy it.
func (f family) set(value float64, labels ...*dto.LabelPair) {
	m := &dto.Metric{Label: labels}
	if f.GetType() == dto.MetricType_COUNTER {
		m.Counter = &dto.Counter{Value: &value}
	} else {
		m.Gauge = &dto.Gauge{Value: &value}
	}
	f.Metric = append(f.Metric, m)
}

// setEach adds a sample for each entry of values. by names the label that gets the entry's key, and all samples also have
// the labels others. For example, {"mtu": 3} with by "reason" gives the sample {reason="mtu"} 3.
func (f family) setEach(values map[string]uint64, by string, others ...*dto.LabelPair) {
	for _, key := range slices.Sorted(maps.Keys(values)) {
		f.set(float64(values[key]), with(others, by, key)...)
	}
}

// labels makes labels from alternating names and values. It leaves out empty values, which Prometheus treats as absent.
func labels(pairs ...string) []*dto.LabelPair { return with(nil, pairs...) }

// with returns a copy of base with more labels. pairs are as for labels.
func with(base []*dto.LabelPair, pairs ...string) []*dto.LabelPair {
	out := append(make([]*dto.LabelPair, 0, len(base)+len(pairs)/2), base...)
	for i := 0; i < len(pairs); i += 2 {
		if pairs[i+1] != "" {
			pairs[i+1] = strings.ToValidUTF8(pairs[i+1], "?") // for invalid UTF-8, Prometheus would discard the whole scrape
			out = append(out, &dto.LabelPair{Name: &pairs[i], Value: &pairs[i+1]})
		}
	}
	return out
}

func oneIf(condition bool) float64 {
	if condition {
		return 1
	}
	return 0
}

// trueIf is the value of a label that is left out unless a condition holds.
func trueIf(condition bool) string {
	if condition {
		return "true"
	}
	return ""
}

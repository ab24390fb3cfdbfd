package sidecar

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"
)

// The sidecar turns the Prometheus metrics of the user's program into samples of the experiment. At each interval, it
// fetches the endpoint and sums the series that each selector matches. It then writes one value for each selector: the
// value of a gauge, the rate of a counter, or the mean of the new observations of a histogram or summary.

// Scrape is a Prometheus endpoint of a pod, and what to keep of it.
type Scrape struct {
	Port     int           `json:"port"`
	Path     string        `json:"path"`
	Interval time.Duration `json:"interval"`
	// Metrics maps the name that the samples get to a selector, such as requests_total{code="200"}.
	Metrics map[string]string `json:"metrics"`
}

// maxKept limits the bytes of one scrape that are parsed.
const maxKept = 1 << 20

// parseExposition parses the text format of Prometheus, and returns the metric families by name.
func parseExposition(text io.Reader) (map[string]*dto.MetricFamily, error) {
	parser := expfmt.NewTextParser(model.UTF8Validation)
	return parser.TextToMetricFamilies(text)
}

// Selector selects the series of a metric that have certain labels.
type Selector struct {
	name   string
	labels []*dto.LabelPair
}

// ParseSelector reads NAME or NAME{LABEL="VALUE",...}.
func ParseSelector(text string) (Selector, error) {
	// With a value and a timestamp, a selector is a line of the text format, so the parser of that format can read it.
	families, err := parseExposition(strings.NewReader(text + " 0 0\n"))
	for name, family := range families { // a valid selector gives exactly one family
		if err == nil && len(family.Metric) == 1 && !strings.Contains(text, "\n") {
			return Selector{name, family.Metric[0].Label}, nil
		}
	}
	return Selector{}, cmp.Or(err, errors.New("not a selector"))
}

// reading is the sum of the selected series in one scrape.
type reading struct {
	kind dto.MetricType
	// For a histogram or a summary, value is the sum of the observations, and count is their number.
	value, count float64
	at           time.Time
}

// family returns the name of the histogram or summary that the selected metric may be a part of.
func (s Selector) family() string {
	return strings.TrimSuffix(strings.TrimSuffix(s.name, "_count"), "_sum")
}

// read sums the series that the selector matches, and reports whether there is any. A selector for NAME_count or NAME_sum
// of a histogram or summary reads a counter. A selector with the label quantile reads a gauge from a summary.
func (s Selector) read(families map[string]*dto.MetricFamily, at time.Time) (r reading, found bool) {
	family := cmp.Or(families[s.name], families[s.family()])
	r = reading{kind: family.GetType(), at: at}
	suffix := strings.TrimPrefix(s.name, family.GetName()) // empty if the selector names the family itself
	for _, m := range family.GetMetric() {
		// A series has only one of these types, and the getters of the other types return 0.
		value := m.GetGauge().GetValue() + m.GetUntyped().GetValue() + m.GetCounter().GetValue() +
			m.GetHistogram().GetSampleSum() + m.GetSummary().GetSampleSum()
		count := float64(m.GetHistogram().GetSampleCount() + m.GetSummary().GetSampleCount())
		if suffix != "" { // the selector is NAME_count or NAME_sum, which only a histogram or a summary has
			value = map[string]float64{"_count": count, "_sum": value}[suffix]
			r.kind = dto.MetricType_COUNTER
			if m.Histogram == nil && m.Summary == nil {
				continue
			}
		}
		// The series must have every label of the selector. The parser stores a quantile apart from the labels.
		matches := true
		for _, want := range s.labels {
			if quantile := findQuantile(m, want); quantile != nil {
				value = quantile.GetValue()
				r.kind = dto.MetricType_GAUGE
				matches = !math.IsNaN(value) // a quantile without observations is NaN
			} else {
				matches = hasLabel(m, want)
			}
			if !matches {
				break
			}
		}
		if matches {
			r.value += value
			r.count += count
			found = true
		}
	}
	return r, found
}

// findQuantile returns the quantile of a summary that a label such as quantile="0.99" selects, or nil.
func findQuantile(m *dto.Metric, label *dto.LabelPair) *dto.Quantile {
	for _, q := range m.GetSummary().GetQuantile() {
		if label.GetName() == model.QuantileLabel && label.GetValue() == fmt.Sprint(q.GetQuantile()) {
			return q
		}
	}
	return nil
}

func hasLabel(m *dto.Metric, want *dto.LabelPair) bool {
	return slices.ContainsFunc(m.Label, func(l *dto.LabelPair) bool {
		return l.GetName() == want.GetName() && l.GetValue() == want.GetValue()
	})
}

// since returns the value of a gauge, the rate of a counter, or the mean of the new observations of a histogram or summary.
// All but a gauge need the previous reading, last. If last is missing, or yields no rate or mean, ok is false.
func (r reading) since(last reading) (value float64, ok bool) {
	switch r.kind {
	case dto.MetricType_COUNTER: // a counter falls when its program restarts
		return (r.value - last.value) / r.at.Sub(last.at).Seconds(), !last.at.IsZero() && r.value >= last.value
	case dto.MetricType_HISTOGRAM, dto.MetricType_SUMMARY:
		return (r.value - last.value) / (r.count - last.count), !last.at.IsZero() && r.count > last.count
	}
	return r.value, true
}

// scrape appends samples to ScrapedFile until ctx ends. The program may listen on the loopback or on the pod's address.
func (v volumes) scrape(ctx context.Context, s Scrape, address string) {
	hosts := []string{"127.0.0.1", cmp.Or(address, "127.0.0.1")} // the next scrape goes to hosts[0]
	selectors := map[string]Selector{}
	last := map[string]reading{}
	for name, text := range s.Metrics {
		selectors[name], _ = ParseSelector(text) // kubectl planet has checked it
	}
	for tick := time.Tick(s.Interval); ctx.Err() == nil; <-tick {
		families, err := fetch(ctx, "http://"+net.JoinHostPort(hosts[0], strconv.Itoa(s.Port))+s.Path, selectors)
		if err != nil { // needs no entry in the journal: the runner names the metrics that never had a sample
			slices.Reverse(hosts) // try the other address next time
			continue
		}
		if c, _ := v.control(); c.Stop { // the program's shutdown is not part of the run
			return
		}
		var lines []byte
		for _, name := range slices.Sorted(maps.Keys(selectors)) {
			if r, found := selectors[name].read(families, time.Now()); found {
				if value, ok := r.since(last[name]); ok {
					lines = fmt.Appendf(lines, "%s,%g,%.3f\n", name, value, float64(r.at.UnixMilli())/1000)
				}
				last[name] = r
			}
		}
		if err := v.appendTo(ScrapedFile, lines); err != nil {
			_ = v.journal(Entry{Problem: "scraping has ended: " + err.Error()}) // there is no other place to report an error
			return
		}
	}
}

// direct is an HTTP client that uses no proxy.
var direct = &http.Client{Transport: &http.Transport{DisableCompression: true}, Timeout: 5 * time.Second}

// fetch scrapes url. It parses only the lines that name a selected metric, since a program may export thousands.
func fetch(ctx context.Context, url string, selectors map[string]Selector) (map[string]*dto.MetricFamily, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return nil, err
	}
	response, err := direct.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	var kept bytes.Buffer
	lines := bufio.NewScanner(response.Body)
	for lines.Scan() && kept.Len() < maxKept {
		for _, s := range selectors {
			if bytes.Contains(lines.Bytes(), []byte(s.family())) {
				kept.WriteString(lines.Text() + "\n")
				break
			}
		}
	}
	if lines.Err() != nil || kept.Len() >= maxKept || response.StatusCode != http.StatusOK {
		return nil, errors.New("no whole exposition")
	}
	return parseExposition(&kept)
}

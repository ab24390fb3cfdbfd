package results

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"math"
	"strconv"

	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
	"github.com/planetmesh/planetmesh/testbed/sidecar"
)

// Limits of the metrics of a pod.
const (
	maxMetrics     = 100
	maxMetricValue = 1e100 // so that no sum overflows
	maxNamedLines  = 3     // further skipped lines are only counted
)

// sample is a line "NAME,VALUE" or "NAME,VALUE,UNIX_TIME" of a pod's metrics file.
type sample struct {
	metric string
	value  float64
	timed  bool
	at     float64 // seconds on the timeline
}

// sampleReader reads the metrics file of one pod.
type sampleReader struct {
	origin           float64           // Unix time at which the timeline starts
	earliest, latest float64           // Unix times of valid samples
	running          bool              // the writer may not have finished
	names            map[string]string // the metrics so far, each mapped to itself, so that a line needs no new string
}

// read calls add for each valid line, and returns a message for the lines that it skipped. It allocates nothing for
// a valid line.
func (s sampleReader) read(file io.Reader, add func(sample)) (skipped []string, _ error) {
	s.names = map[string]string{}
	r := bufio.NewReader(file)
	count := 0    // of invalid lines
	var err error // io.EOF for the last line, which has no line end
	for number := 1; err == nil; number++ {
		var line []byte
		var problem string
		line, err = r.ReadSlice('\n')
		if errors.Is(err, bufio.ErrBufferFull) { // keeps the beginning of the line for the message, and discards the rest
			line, problem = bytes.Clone(line), "is too long; want NAME,NUMBER on each line"
			for errors.Is(err, bufio.ErrBufferFull) {
				_, err = r.ReadSlice('\n')
			}
		}
		if err != nil && !errors.Is(err, io.EOF) {
			return nil, err
		}
		line = bytes.TrimSpace(bytes.TrimPrefix(line, []byte("\uFEFF"))) // a byte order mark
		isHeader := string(line) == "name,value" || string(line) == "name,value,time"
		if problem == "" && len(line) > 0 && !isHeader {
			terminated := err == nil
			problem = s.parse(line, terminated, add)
		}
		if problem == "" {
			continue
		}
		count++
		if count <= maxNamedLines || err != nil { // an invalid last line is always named
			skipped = append(skipped, fmt.Sprintf("%s:%d: %.60q %s", sidecar.MetricsFile, number, line, problem))
		}
	}
	if count > len(skipped) {
		skipped = append(skipped, fmt.Sprintf("%s: %d more lines are invalid", sidecar.MetricsFile, count-len(skipped)))
	}
	return skipped, nil
}

// parse passes the sample of a line to add, or returns what is wrong with the line. terminated says that the line had a line end.
func (s sampleReader) parse(line []byte, terminated bool, add func(sample)) (problem string) {
	name, rest, _ := bytes.Cut(line, []byte(","))
	valueText, timeText, timed := bytes.Cut(rest, []byte(","))
	value, badValue := strconv.ParseFloat(string(bytes.TrimSpace(valueText)), 64)
	metric, known := s.names[string(name)]
	unix, badTime := s.origin, error(nil)
	if timed {
		unix, badTime = strconv.ParseFloat(string(bytes.TrimSpace(timeText)), 64)
	}
	// The comparisons are false for NaN.
	valueInRange := math.Abs(value) < maxMetricValue
	timeInRun := unix >= s.earliest && unix <= s.latest
	switch {
	// A program's buffer may end anywhere, also if the program exits without flushing. A line without a line end therefore
	// counts only if the pod has finished and the line is the metric's first, as from a single printf.
	case !terminated && (s.running || known):
		return "has no line end, and may be cut off; write and flush whole lines"
	case !known && (!manifest.IsIdentifier(string(name)) || isTiming(string(name))):
		return "has an invalid name; want letters, digits and underscores, other than " + Seconds + " and " + ReadySeconds
	case badValue != nil || !valueInRange:
		return "has no finite number; want NAME,NUMBER or NAME,NUMBER,UNIX_TIME"
	case timed && (badTime != nil || !timeInRun):
		return "has a time outside the run; want Unix time in seconds, and a decimal point in numbers"
	case !known && len(s.names) == maxMetrics:
		return "has a further name; want at most " + strconv.Itoa(maxMetrics) + " for each pod"
	case !known:
		metric = string(name)
		s.names[metric] = metric
	}
	at := math.Round((unix-s.origin)*1e6) / 1e6 // to the microsecond
	add(sample{metric: metric, value: value, timed: timed, at: at})
	return ""
}

package results

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"math"
	"strconv"

	"github.com/planetmesh/planetmesh/internal/testbed/plugin/manifest"
	"github.com/planetmesh/planetmesh/internal/testbed/sidecar"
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
	origin           float64 // Unix time at which the timeline starts
	earliest, latest float64 // Unix times of valid samples
	running          bool    // the writer may not have finished
	names            map[string]string
}

// read calls add for each valid line, and returns a message for the lines that it skipped. It allocates nothing for
// a valid line.
func (s sampleReader) read(file io.Reader, add func(sample)) (skipped []string, _ error) {
	s.names = map[string]string{}
	r, count := bufio.NewReader(file), 0
	for number, err := 1, error(nil); err == nil; number++ {
		var line []byte
		var problem string
		if line, err = r.ReadSlice('\n'); errors.Is(err, bufio.ErrBufferFull) {
			line, problem = bytes.Clone(line), "is too long; want NAME,NUMBER on each line"
			for errors.Is(err, bufio.ErrBufferFull) {
				_, err = r.ReadSlice('\n')
			}
		}
		if err != nil && !errors.Is(err, io.EOF) {
			return nil, err
		}
		line = bytes.TrimSpace(bytes.TrimPrefix(line, []byte("\uFEFF")))
		if problem == "" && len(line) > 0 && string(line) != "name,value" && string(line) != "name,value,time" {
			problem = s.parse(line, err == nil, add)
		}
		if problem == "" {
			continue
		}
		if count++; count <= maxNamedLines || err != nil {
			skipped = append(skipped, fmt.Sprintf("%s:%d: %.60q %s", sidecar.MetricsFile, number, line, problem))
		}
	}
	if count > len(skipped) {
		skipped = append(skipped, fmt.Sprintf("%s: %d more lines are invalid", sidecar.MetricsFile, count-len(skipped)))
	}
	return skipped, nil
}

// parse adds the sample of a line, or returns what is wrong with the line.
func (s sampleReader) parse(line []byte, terminated bool, add func(sample)) (problem string) {
	name, rest, _ := bytes.Cut(line, []byte(","))
	valueText, timeText, timed := bytes.Cut(rest, []byte(","))
	value, badValue := strconv.ParseFloat(string(bytes.TrimSpace(valueText)), 64)
	metric, known := s.names[string(name)]
	unix, badTime := s.origin, error(nil)
	if timed {
		unix, badTime = strconv.ParseFloat(string(bytes.TrimSpace(timeText)), 64)
	}
	switch {
	// A buffer may end anywhere, also if its program exits without flushing. The exception keeps the result of a
	// finished pod that writes one value, as with printf, and no line end.
	case !terminated && (s.running || known):
		return "has no line end, and may be cut off; write and flush whole lines"
	case !known && (!manifest.IsIdentifier(string(name)) || isTiming(string(name))):
		return "has an invalid name; want letters, digits and underscores, other than " + Seconds + " and " + ReadySeconds
	case badValue != nil || !(math.Abs(value) < maxMetricValue):
		return "has no finite number; want NAME,NUMBER or NAME,NUMBER,UNIX_TIME"
	case timed && (badTime != nil || !(unix >= s.earliest && unix <= s.latest)):
		return "has a time outside the run; want Unix time in seconds, and a decimal point in numbers"
	case !known && len(s.names) == maxMetrics:
		return "has a further name; want at most " + strconv.Itoa(maxMetrics) + " for each pod"
	case !known:
		metric = string(name)
		s.names[metric] = metric
	}
	add(sample{metric, value, timed, math.Round((unix-s.origin)*1e6) / 1e6})
	return ""
}

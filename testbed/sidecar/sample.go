package sidecar

import (
	"bytes"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Sample is the result of one probe. As text it is "ADDRESS,SENT,RTT", with Unix time and RTT in microseconds.
type Sample struct {
	To   netip.Addr
	Sent time.Time
	RTT  time.Duration // 0: lost
}

func (s Sample) String() string {
	return fmt.Sprintf("%s,%d,%d", s.To, s.Sent.UnixMicro(), s.RTT.Microseconds())
}

// ParseSamples reads a Sample from each line. It leaves out a last line without a line end, which was still being written.
// The error names the invalid lines, and comes with the samples of all other lines.
func ParseSamples(text []byte) (samples []Sample, err error) {
	var invalid, firstInvalid int // the number of invalid lines, and the line number of the first
	completeLines := text[:bytes.LastIndexByte(text, '\n')+1]
	for line := range strings.Lines(string(completeLines)) {
		address, rest, _ := strings.Cut(strings.TrimSuffix(line, "\n"), ",")
		sentText, rttText, _ := strings.Cut(rest, ",")
		to, badAddress := netip.ParseAddr(address)
		// The limits of 60 and 32 bits keep the conversions below from overflowing.
		sent, badSent := strconv.ParseUint(sentText, 10, 60)
		rtt, badRTT := strconv.ParseUint(rttText, 10, 32)
		if errors.Join(badAddress, badSent, badRTT) != nil {
			if invalid == 0 {
				firstInvalid = len(samples) + 1
			}
			invalid++
			continue
		}
		samples = append(samples, Sample{to, time.UnixMicro(int64(sent)), time.Duration(rtt) * time.Microsecond})
	}
	if invalid > 0 {
		err = fmt.Errorf("line %d is the first of %d invalid lines; want ADDRESS,MICROSECONDS,MICROSECONDS", firstInvalid, invalid)
	}
	return samples, err
}

// Median returns the median RTT of the answered probes, and the number of lost probes. Without any answer, rtt is 0.
func Median(samples []Sample) (rtt time.Duration, lost int) {
	var rtts []time.Duration
	for _, s := range samples {
		if s.RTT > 0 {
			rtts = append(rtts, s.RTT)
		}
	}
	slices.Sort(rtts)
	if len(rtts) > 0 {
		rtt = (rtts[(len(rtts)-1)/2] + rtts[len(rtts)/2]) / 2
	}
	return rtt, len(samples) - len(rtts)
}

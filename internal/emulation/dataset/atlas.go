package dataset

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"time"
)

// atlasResult is a ping result of RIPE Atlas ("Measurement Result Format" in its documentation).
type atlasResult struct {
	Type        string   `json:"type"`
	From        string   `json:"from"`     // the probe's public address
	Source      string   `json:"src_addr"` // may be private
	Destination string   `json:"dst_addr"`
	Mean        *float64 `json:"avg"` // ms; -1 without a reply
}

// readAtlas reads a JSON array of results, or one result on each line. Each IP address becomes a location. The results
// between anchors, the Atlas probes that are also targets of measurements, therefore give a full matrix.
func (f *file) readAtlas(in *bufio.Reader) error {
	s := f.scaleOf("RIPE Atlas results", "", time.Millisecond)
	array := bytes.HasPrefix(bytes.TrimSpace(peekText(in)), []byte("["))
	limited := &io.LimitedReader{R: in, N: maxLine} // bounds the size of one result; the loop renews N
	results := json.NewDecoder(limited)
	if array {
		_, _ = results.Token() // the bracket that was peeked
	}
	n := 1
	for ; results.More(); n++ {
		var r atlasResult
		err := results.Decode(&r)
		if err == nil {
			err = f.addAtlas(r, s)
		} else if limited.N == 0 {
			err = fmt.Errorf("larger than %d bytes: want ping results of RIPE Atlas", maxLine)
		} else {
			err = fmt.Errorf("%w; want ping results of RIPE Atlas", readError(err))
		}
		if err != nil {
			return fmt.Errorf("result %d: %v", n, err)
		}
		limited.N = maxLine
	}
	if array {
		if _, err := results.Token(); err != nil { // the closing bracket
			return fmt.Errorf("result %d: %w", n, readError(io.ErrUnexpectedEOF))
		}
	}
	// The file must end here. If the size limit is used up, the EOF comes from that limit and not from the file.
	if _, err := results.Token(); !errors.Is(err, io.EOF) || limited.N == 0 {
		return fmt.Errorf("after result %d: %w", n-1, cmp.Or(readError(err), errors.New("more text follows: want one list in a file")))
	}
	return nil
}

// addAtlas records the mean round-trip time of one result. A result without a type counts as a ping if it has a mean.
func (f *file) addAtlas(r atlasResult, s scale) error {
	source := cmp.Or(r.From, r.Source)
	untypedPing := r.Type == "" && r.Mean != nil
	switch {
	case r.Type != "ping" && !untypedPing:
		return errors.New(`is no ping result of RIPE Atlas: want "from", "dst_addr" and "avg"; a planet file needs no import`)
	case source == "" || r.Destination == "" || r.Mean == nil: // the probe could not resolve or reach its target
		f.counts.empty++
		return nil
	}
	from, errFrom := f.locate(source)
	to, errTo := f.locate(r.Destination)
	if err := cmp.Or(errFrom, errTo); err != nil {
		return err
	}
	const noLine, noLoss = 0, 0 // The caller names the result's number in errors, and only the delay is imported.
	return f.add(noLine, from, to, value{number: *r.Mean, gap: *r.Mean < 0}, s, noLoss)
}

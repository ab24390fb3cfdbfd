package autorate

import "time"

// A path has bufferbloat if its delay stays above bloatDelay for bloatTime and bloatSamples, and at least bloatBytes
// of the queue are ours. The delay must stay within a factor of two meanwhile: that of a full buffer is steady, that
// of an overloaded CPU is not.
const (
	bloatDelay   = 50 * time.Millisecond
	bloatTime    = 3 * time.Second
	bloatSamples = 8
	bloatBytes   = 24 << 10
)

// Detector recognises bufferbloat. The zero value is ready.
type Detector struct {
	// The fields describe the current series of samples with a steady delay of at least bloatDelay.
	first       Sample
	samples     int
	total       time.Duration // the sum of the delays
	least, most time.Duration // the extremes of the delays
}

// Bloat is a standing queue.
type Bloat struct {
	Delay time.Duration // mean
	Rate  int64         // the delivery rate during the period, in bits a second
}

// Add reports whether a sample completes a period of bufferbloat.
func (d *Detector) Add(s Sample) (Bloat, bool) {
	if s.Delay < bloatDelay {
		*d = Detector{}
		return Bloat{}, false
	}
	d.least = min(d.least, s.Delay)
	d.most = max(d.most, s.Delay)
	if d.samples == 0 || d.most > 2*d.least {
		*d = Detector{first: s, least: s.Delay, most: s.Delay}
	}
	d.samples++
	d.total += s.Delay
	if s.Sent-d.first.Sent < bloatTime || d.samples < bloatSamples {
		return Bloat{}, false
	}
	delay := d.total / time.Duration(d.samples)
	rate := deliveryRate(d.first, s)
	*d = Detector{}
	ownQueuedBytes := delay.Seconds() * rate / 8
	return Bloat{delay, int64(rate)}, ownQueuedBytes >= bloatBytes
}

package fq

import "time"

const (
	// MaxBurst is the most bytes of one dequeue: three full GSO datagrams.
	MaxBurst = 3 << 16
	// fullPacket is the size of a full Ethernet frame.
	fullPacket = 1514
	// minBurst makes a burst on a slow line a single packet: a burst ends with the packet that reaches its size.
	// RFC 8290, section 5.2.4, allows a quantum below the MTU.
	minBurst = 300
	// burstTime is how long one burst may occupy a link whose rate is limited.
	burstTime = time.Millisecond
	// lateness is how much unused time a pacer makes up for. Go's timers have a resolution of 1 ms, and a busy
	// kernel adds a scheduler tick. The link's own buffer must absorb that much.
	lateness = 4 * time.Millisecond
)

// pacer limits a rate: after each burst, it delays the next burst by the time that the sent bytes take at that rate.
// The zero value has no limit.
type pacer struct {
	rate int64         // bits a second; 0: no limit
	next time.Duration // when the next burst may leave
}

func (p *pacer) setRate(rate int64) {
	p.rate = rate
	if rate == 0 {
		p.next = 0
	}
}

// duration is the time that bytes take at the rate.
func (p *pacer) duration(bytes int) time.Duration {
	if p.rate == 0 {
		return 0
	}
	return time.Duration(int64(bytes) * 8 * int64(time.Second) / p.rate)
}

// charge postpones the next burst by the time that the sent bytes take at the rate.
func (p *pacer) charge(now time.Duration, bytes int) {
	if p.rate > 0 {
		p.next = max(p.next, now-lateness) + p.duration(bytes)
	}
}

// burst is how many bytes may leave back to back: what the rate allows in burstTime, between minBurst and MaxBurst.
func (p *pacer) burst() int {
	if p.rate == 0 {
		return MaxBurst
	}
	return int(min(max(p.rate/8/int64(time.Second/burstTime), minBurst), MaxBurst))
}

package shaper

import (
	"encoding/binary"
	"fmt"
	"math"
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/planet"
)

// departure is a frame, by its number, and the time at which it left.
type departure struct {
	Number int
	At     time.Duration
}

// shape sends count numbered frames of the given size through a link, one every gap, and returns how they leave.
func shape(l planet.Link, count, size int, gap time.Duration) []departure {
	s, p := New(1), &Path{Link: l}
	var left []departure
	leave := func(now time.Duration) {
		for {
			at, ok := s.Next()
			if !ok || at > now {
				return
			}
			frames := s.Leave(at, batchMax)
			for _, f := range frames {
				left = append(left, departure{int(binary.BigEndian.Uint32(f.Data)), at})
			}
		}
	}
	data := make([]byte, size)
	for i := range count {
		now := time.Duration(i) * gap
		leave(now)
		binary.BigEndian.PutUint32(data, uint32(i))
		s.Arrive(p, now, Packet{Data: data})
	}
	leave(math.MaxInt64)
	if s.bytes != 0 {
		panic("bytes left")
	}
	return left
}

const batchMax = 7

func TestShaperWithoutFaultsPassesAtOnce(t *testing.T) {
	want := []departure{{0, 0}, {1, time.Millisecond}, {2, 2 * time.Millisecond}}
	if diff := cmp.Diff(want, shape(planet.Link{}, 3, 100, time.Millisecond)); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

func TestShaperDelaysEachFrame(t *testing.T) {
	for _, d := range shape(planet.Link{Delay: 30 * time.Millisecond}, 3000, 1514, 10*time.Microsecond) {
		if want := time.Duration(d.Number)*10*time.Microsecond + 30*time.Millisecond; d.At != want {
			t.Fatalf("frame %d leaves at %v, want %v", d.Number, d.At, want)
		}
	}
}

func TestShaperJitterStaysInItsBoundsAndKeepsOrder(t *testing.T) {
	const gap = 100 * time.Millisecond // more than the jitter, so that no frame waits for another
	left := shape(planet.Link{Delay: 20 * time.Millisecond, Jitter: 10 * time.Millisecond}, 2000, 100, gap)
	var delays []time.Duration
	for i, d := range left {
		if d.Number != i {
			t.Fatalf("frame %d leaves as number %d", d.Number, i)
		}
		delays = append(delays, d.At-time.Duration(i)*gap)
	}
	slices.Sort(delays)
	low, middle, high := delays[0], delays[1000], delays[1999]
	if low < 10*time.Millisecond || low > 10500*time.Microsecond || high > 30*time.Millisecond || high < 29500*time.Microsecond {
		t.Errorf("delays from %v to %v, want 10ms to 30ms", low, high)
	}
	if middle < 19*time.Millisecond || middle > 21*time.Millisecond {
		t.Errorf("median %v, want 20ms", middle)
	}
	dense := shape(planet.Link{Delay: 20 * time.Millisecond, Jitter: 30 * time.Millisecond}, 2000, 100, time.Microsecond)
	if !slices.IsSortedFunc(dense, func(a, b departure) int { return a.Number - b.Number }) {
		t.Error("jitter changes the order of a dense stream")
	}
}

func TestShaperReordersByThree(t *testing.T) {
	const count = 100_000
	left := shape(planet.Link{Reorder: 0.02}, count, 100, time.Microsecond)
	if len(left) != count {
		t.Fatalf("%d frames leave, want %d", len(left), count)
	}
	highest, late, byThree := -1, 0, 0
	for i, d := range left {
		if d.Number > highest {
			highest = d.Number
			continue
		}
		late++
		if i-d.Number == overtakers {
			byThree++
		}
	}
	// Standard deviation: sqrt(100000 * 0.02 * 0.98) = 44.
	if late < 2000-5*44 || late > 2000+5*44 {
		t.Errorf("%d of %d frames are overtaken, want 2000 ± 220", late, count)
	}
	// Frames that are held at the same time shift one another.
	if byThree < late*8/10 {
		t.Errorf("%d of %d overtaken frames were so by three", byThree, late)
	}
}

func TestShaperHoldsALoneFrameBriefly(t *testing.T) {
	left := shape(planet.Link{Reorder: 1, Delay: time.Millisecond}, 2, 100, time.Second)
	want := []departure{{0, 11 * time.Millisecond}, {1, time.Second + 11*time.Millisecond}}
	if diff := cmp.Diff(want, left); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

func TestShaperSendsAtItsRate(t *testing.T) {
	// 1250 bytes at 10 Mbit/s take a millisecond. What comes in twice as fast fills the queue of 100 ms and then
	// loses every second frame.
	const count = 2000
	left := shape(planet.Link{Rate: 10_000_000}, count, 1250, 500*time.Microsecond)
	for i := range left {
		if want := time.Duration(i+1) * time.Millisecond; left[i].At != want {
			t.Fatalf("frame %d leaves at %v, want %v", left[i].Number, left[i].At, want)
		}
	}
	if len(left) < 1095 || len(left) > 1105 {
		t.Errorf("%d frames pass, want 1000 and the 100 in the queue", len(left))
	}
	if got := len(shape(planet.Link{Rate: 10_000}, 100, fullFrame, 0)); got != rateFrames+1 {
		t.Errorf("%d frames of a burst pass a slow link, want %d", got, rateFrames+1)
	}
}

func TestShaperBoundsItsMemory(t *testing.T) {
	left := shape(planet.Link{Delay: time.Minute}, 60_000, fullFrame, 0)
	if want := maxBytes / fullFrame; len(left) != want {
		t.Errorf("%d frames pass, want %d", len(left), want)
	}
}

func TestShaperReusesItsBuffers(t *testing.T) {
	s, p := New(1), &Path{Link: planet.Link{Delay: time.Millisecond, Reorder: 0.1}}
	data, now := make([]byte, fullFrame), time.Duration(0)
	step := func() {
		now += 100 * time.Microsecond
		s.Arrive(p, now, Packet{Data: data})
		s.Leave(now, batchMax)
	}
	for range 5000 {
		step()
	}
	if got := testing.AllocsPerRun(5000, step); got > 0.01 {
		t.Errorf("%v allocations per frame, want none", got)
	}
}

func TestSmallPacketsCountAsTheMemoryThatTheyTake(t *testing.T) {
	if got := len(shape(planet.Link{Delay: time.Minute}, 60_000, 40, 0)); got != maxBytes/fullFrame {
		t.Errorf("%d pass, want %d", got, maxBytes/fullFrame)
	}
}

func near(t *testing.T, what string, got, want, within float64) {
	t.Helper()
	if math.Abs(got-want) > within {
		t.Errorf("%s: %v, want %v ± %v", what, got, want, within)
	}
}

func TestJitterHasItsDistributionAtAnyPacketRate(t *testing.T) {
	testwait.Long(t)
	// The quantiles 0.1, 0.5 and 0.9 of 100 ms ± 10 ms.
	for name, want := range map[planet.Distribution][3]float64{
		planet.Uniform: {92, 100, 108}, planet.Normal: {87.18, 100, 112.82}, planet.Pareto: {94.64, 97.23, 107.56},
	} {
		for gap, count := range map[time.Duration]int{10 * time.Second: 20_000, 20 * time.Millisecond: 40_000, 2 * time.Millisecond: 200_000} {
			var delays []float64
			var sum float64
			for _, d := range shape(planet.Link{Delay: 100 * time.Millisecond, Jitter: 10 * time.Millisecond, Distribution: name}, count, 4, gap) {
				delays = append(delays, float64(d.At-time.Duration(d.Number)*gap)/1e6)
				sum += delays[len(delays)-1]
			}
			what := fmt.Sprint(name, " every ", gap)
			near(t, what+", mean", sum/float64(count), 100, 0.5)
			slices.Sort(delays)
			for i, at := range []int{count / 10, count / 2, count * 9 / 10} {
				near(t, what, delays[at], want[i], 0.5)
			}
		}
	}
}

func TestLossesComeAloneOrInBursts(t *testing.T) {
	const count = 100_000
	for burst, want := range map[float64]float64{0: 1 / 0.9, 1: 1, 8: 8} {
		left, bursts := shape(planet.Link{Loss: 0.1, Burst: burst}, count, 4, 1), 0.0
		for i := 1; i < len(left); i++ {
			if left[i].Number > left[i-1].Number+1 {
				bursts++
			}
		}
		near(t, "loss", float64(count-len(left))/count, 0.1, 0.01)
		near(t, "length of bursts", float64(count-len(left))/bursts, want, want*0.08)
	}
}

func TestDuplicatesAndAQueueOfOnesOwn(t *testing.T) {
	near(t, "packets", float64(len(shape(planet.Link{Duplicate: 0.25}, 10_000, 4, 1))), 12_500, 150)
	near(t, "burst", float64(len(shape(planet.Link{Rate: 10_000_000, Queue: 5 * time.Millisecond}, 100, 1250, 0))), 6, 0)
}

func TestPathsDoNotWaitForEachOther(t *testing.T) {
	s := New(1)
	s.Arrive(&Path{Link: planet.Link{Delay: time.Second}}, 0, Packet{Data: []byte("far")})
	s.Arrive(&Path{Link: planet.Link{Delay: time.Millisecond}}, 0, Packet{Data: []byte("near")})
	if got := s.Leave(time.Millisecond, 2); len(got) != 1 || string(got[0].Data) != "near" {
		t.Errorf("got %v", got)
	}
}

func TestTwoNapsAtMostEndOnTime(t *testing.T) {
	for until, naps := range map[time.Duration]int{-1: 0, 1: 1, time.Millisecond: 1, time.Millisecond + 1: 2, time.Minute: 2} {
		left, n := max(0, until), 0
		for ; left > 0 && n < 10; n++ {
			left -= SleepDuration(left)
		}
		if left != 0 || n != naps || SleepDuration(until) < 0 {
			t.Errorf("%v: %v are left after %d naps", until, left, n)
		}
	}
}

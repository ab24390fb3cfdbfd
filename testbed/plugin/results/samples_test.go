package results

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
)

func mustRead(t *testing.T, text string, running bool) (samples []sample, skipped []string) {
	t.Helper()
	skipped, err := sampleReader{origin: 1000, earliest: 900, latest: 2000, running: running}.read(strings.NewReader(text), func(s sample) { samples = append(samples, s) })
	must(t, err)
	return samples, skipped
}

var invalidLines = []string{"x", "x,1,2", "x,1,1000000", "x,1,", "x,1,NaN", "x,1,1000,1", "x,NaN", "x,Inf", "x,1e308", "=cmd,1", "seconds,1", "x,2x,250", "x;1", "\x00\xff", "x," + strings.Repeat("0", 9000)}

func TestInvalidLineIsNamedAndLosesNothingElse(t *testing.T) {
	for _, line := range invalidLines {
		samples, skipped := mustRead(t, "\uFEFFname,value\r\nx, 1\r\n\n"+line+"\nx,3,1001.5\n", true)
		if !slices.Equal(samples, []sample{{"x", 1, false, 0}, {"x", 3, true, 1.5}}) || len(skipped) != 1 || !strings.HasPrefix(skipped[0], "metrics.csv:4: ") {
			t.Errorf("%.20q: got %v, %q", line, samples, skipped)
		}
	}
	var text strings.Builder
	for i := range maxMetrics + 10 {
		fmt.Fprintf(&text, "m%d,1\n", i)
	}
	if samples, skipped := mustRead(t, text.String(), true); len(samples) != maxMetrics || skipped[maxNamedLines] != "metrics.csv: 7 more lines are invalid" {
		t.Errorf("got %d samples, %q", len(samples), skipped)
	}
}

func TestFileCutAnywhereGivesItsWholeLines(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	for range 300 {
		var text string
		var want []sample
		var ends []int
		for range 20 {
			s := sample{metric: "latency_ms", value: 250 * random.NormFloat64(), timed: random.IntN(2) == 0}
			if random.IntN(5) == 0 {
				text += invalidLines[random.IntN(len(invalidLines))] + "\n"
			}
			if text += fmt.Sprint(s.metric, ",", s.value); s.timed {
				s.at = float64(random.IntN(4000)) / 4
				text += fmt.Sprint(",", 1000+s.at)
			}
			text += "\n"
			want, ends = append(want, s), append(ends, len(text))
		}
		cut := ends[0] + random.IntN(len(text)-ends[0]+1)
		whole, _ := slices.BinarySearch(ends, cut+1)
		got, skipped := mustRead(t, text[:cut], random.IntN(2) == 0)
		got = slices.DeleteFunc(got, func(s sample) bool { return s.metric == "x" && text[cut-1] != '\n' }) // see the next test
		if !slices.Equal(got, want[:whole]) {
			t.Fatalf("%q: got %v, %q", text[:cut], got, skipped)
		}
	}
}

func TestOnlyValueOfAFinishedPodNeedsNoLineEnd(t *testing.T) {
	if samples, skipped := mustRead(t, "a,1\nb,2", false); len(samples) != 2 || len(skipped) > 0 {
		t.Errorf("a finished pod: got %v, %q", samples, skipped)
	}
	if samples, skipped := mustRead(t, "a,1\nb,2", true); len(samples) != 1 || len(skipped) != 1 {
		t.Errorf("a running pod: got %v, %q", samples, skipped)
	}
}

func FuzzReadSamples(f *testing.F) {
	f.Add("name,value\nx,1\nx,-2e99,1000.5\nx,2")
	f.Fuzz(func(t *testing.T, text string) {
		samples, skipped := mustRead(t, text, true)
		if len(samples) > strings.Count(text, "\n") || len(skipped) > maxNamedLines+2 {
			t.Errorf("got %v, %q", samples, skipped)
		}
		for _, s := range samples {
			if !(math.Abs(s.value) < maxMetricValue) || !(s.at >= -100 && s.at <= 1000) {
				t.Errorf("got %v", s)
			}
		}
	})
}

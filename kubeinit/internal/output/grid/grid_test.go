package grid

import (
	"fmt"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// sample is the measurement of one direction. A negative value means that no packet arrives.
type sample struct {
	from, to string
	ms       int
}

func draw(hosts []Host, samples ...sample) string {
	g := New(hosts, samples, func(w *sample) (string, string) { return w.from, w.to })
	var b strings.Builder
	g.Write(&b, "ms", false, func(w *sample) Cell {
		if w.ms < 0 {
			return Nothing
		}
		return Cell{Text: fmt.Sprint(w.ms), Value: float64(w.ms)}
	})
	return b.String()
}

func TestSitesStandApart(t *testing.T) {
	hosts := []Host{{"a1", "a"}, {"a2", "a"}, {"b1", "b"}}
	want := "ms\n   a1 a2   b1\na1  ·  1   20\na2  ·  ·    ·\n\nb1  X  ·    ·\n\n"
	if diff := cmp.Diff(want, draw(hosts, sample{"a1", "a2", 1}, sample{"a1", "b1", 20}, sample{"b1", "a1", -1}, sample{"b1", "elsewhere", 7})); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
	if got := draw(hosts, sample{"a1", "a2", 3}, sample{"b1", "a1", 3}); got != "ms: 3 everywhere\n\n" {
		t.Errorf("got %q", got)
	}
}

func TestOfManyHostsTheWorstPairOfTheirSitesIsShown(t *testing.T) {
	var hosts []Host
	for i := range maxHosts + 1 {
		hosts = append(hosts, Host{fmt.Sprint("h", i), fmt.Sprint("s", i%2)})
	}
	want := "ms\n   s0 s1\ns0  ·  X\ns1  9  ·\n\n"
	if diff := cmp.Diff(want, draw(hosts, sample{"h0", "h1", 5}, sample{"h2", "h3", -1}, sample{"h1", "h0", 9}, sample{"h3", "h2", 8})); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

package generated

import (
	"slices"
	"strings"
	"testing"
)

func TestMedian(t *testing.T) {
	for _, c := range []struct {
		in   []float64
		want float64
	}{{nil, 0}, {[]float64{3}, 3}, {[]float64{9, 1, 5}, 5}, {[]float64{4, 1, 2, 3}, 2.5}} {
		in := slices.Clone(c.in)
		if got := Median(c.in); got != c.want {
			t.Errorf("Median(%v): got %v, want %v", c.in, got, c.want)
		}
		if !slices.Equal(in, c.in) {
			t.Errorf("median changed its input %v to %v", in, c.in)
		}
	}
}

func TestModel(t *testing.T) {
	if got := model("processor\t: 0\nmodel name\t: Some CPU @ 2 GHz\nmodel name\t: other\n"); got != "Some CPU @ 2 GHz" {
		t.Errorf("got %q", got)
	}
	if got := model("model name\t: Intel(R) Xeon(R) Processor @ 2.00GHz\n"); got != "Intel(R) Xeon(R) @ 2.00GHz" {
		t.Errorf("got %q", got)
	}
	if got := model(""); !strings.HasPrefix(got, "unknown CPU") {
		t.Errorf("nothing known: got %q", got)
	}
}

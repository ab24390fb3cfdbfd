package figure

import (
	"bytes"
	"encoding/xml"
	"fmt"
	"testing"

	"gonum.org/v1/plot"
)

func TestLabelsOfTicksDoNotOverlap(t *testing.T) {
	f := Figure{Lines: []Line{{}}}
	for _, x := range []float64{1001, 1002, 5000} {
		f.X.Ticks = append(f.X.Ticks, plot.Tick{Value: x, Label: fmt.Sprint(x, "ms")})
		f.Lines[0].Add(x, 1)
	}
	if svg, _, err := f.Render(); err != nil || !bytes.Contains(svg, []byte("1001ms")) || bytes.Contains(svg, []byte("1002ms")) || !bytes.Contains(svg, []byte("5000ms")) {
		t.Errorf("%v: %s", err, svg)
	}
}

// gonum/plot panics for an empty range, and for a logarithmic axis that includes zero.
func FuzzRender(f *testing.F) {
	for _, v := range [][2]float64{{0, 0}, {1, 1}, {-1e99, -1e99}, {1e-320, 2e-320}, {0, 1e120}, {1e-8, 1e120}, {-5, 5}, {1e15, 1e15 + 1}} {
		f.Add("<a>\x00\xff\uFFFE", v[0], v[1])
	}
	f.Fuzz(func(t *testing.T, text string, a, b float64) {
		if !(max(a, -a, b, -b) <= 1e125) {
			return // package results admits no larger values
		}
		l := Line{Name: text}
		l.Add(a, b)
		l.Add(b, a)
		svg, pdf, err := Figure{Title: text, X: Axis{Label: text, Log: true}, Lines: []Line{l, {}}, Spans: []Span{{text, a, b}}}.Render()
		if err == nil {
			err = xml.Unmarshal(svg, new(struct{}))
		}
		if err != nil || bytes.Contains(svg, []byte(`"NaN`)) || !bytes.HasPrefix(pdf, []byte("%PDF-")) {
			t.Errorf("%v: %s", err, svg)
		}
	})
}

func TestLogarithmicAxisHasLabelsBelowOne(t *testing.T) {
	var l Line
	l.Add(0.15, 1)
	l.Add(11, 1)
	if svg, _, err := (Figure{X: Axis{Log: true}, Lines: []Line{l}}).Render(); err != nil || !bytes.Contains(svg, []byte(">0.2<")) {
		t.Errorf("%v: %s", err, svg)
	}
}

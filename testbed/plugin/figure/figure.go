// Package figure draws the figures of a report as SVG and PDF, with gonum/plot.
package figure

import (
	"bytes"
	"cmp"
	"image/color"
	"math"
	"slices"
	"strconv"

	"golang.org/x/text/encoding"
	"golang.org/x/text/encoding/charmap"
	"gonum.org/v1/plot"
	"gonum.org/v1/plot/font"
	"gonum.org/v1/plot/plotter"
	"gonum.org/v1/plot/vg"
	"gonum.org/v1/plot/vg/draw"
	"gonum.org/v1/plot/vg/vgpdf"
	"gonum.org/v1/plot/vg/vgsvg"

	"github.com/planetmesh/planetmesh/internal/cli"
)

// Figure is a line chart. Its texts may come from users.
type Figure struct {
	Title string
	X, Y  Axis
	Lines []Line
	Spans []Span
}

// Axis is an axis of a Figure. A linear axis without Ticks includes zero.
type Axis struct {
	Label string
	Ticks plot.ConstantTicks // none: round numbers
	Log   bool               // the axis is logarithmic if its values are positive and span more than a factor of 30
	End   float64            // a linear axis includes this value
}

// Line is a data series. Lines of one name share an entry of the legend, and a line without a name has no entry.
type Line struct {
	Name            string
	Colour          int // an index into the palette, modulo Colours
	Dashed, Markers bool
	Scatter         bool // markers without a line
	plotter.XYs
	plotter.YErrors // none, or the error bar of each point
}

// Add appends a point.
func (l *Line) Add(x, y float64) { l.XYs = append(l.XYs, plotter.XY{X: x, Y: y}) }

// Span marks a range of the x axis. The part outside the range of the lines is not drawn.
type Span struct {
	Name     string
	From, To float64
}

// Colours is the number of lines that differ in colour.
const Colours = 7

// palette is that of Okabe and Ito, which suits colour-blind readers.
var palette = [Colours]color.NRGBA{{0, 114, 178, 255}, {213, 94, 0, 255}, {0, 158, 115, 255}, {204, 121, 167, 255}, {0, 0, 0, 255}, {230, 159, 0, 255}, {86, 180, 233, 255}}

// Render returns the figure as SVG and as PDF. The legend is beside the axes, so that it covers no data.
func (f Figure) Render() (svg, pdf []byte, err error) {
	const width, height, margin = 360, 230, 6 // points
	sans := font.Font{Typeface: "Liberation", Variant: "Sans", Size: 10}
	p := plot.New()
	p.Title.Text = label(f.Title, 75)
	p.Title.TextStyle.Font = sans
	p.Title.Padding = margin
	legend := plot.NewLegend()
	legend.TextStyle.Font = font.From(sans, 9)
	legend.Top, legend.Left = true, true
	legend.Padding = 2
	named := map[string]bool{}
	addEntry := func(name string, thumbnails ...plot.Thumbnailer) {
		if name != "" && !named[name] {
			named[name] = true
			legend.Add(label(name, 60), thumbnails...)
		}
	}
	f.addSpans(p, addEntry)
	p.Add(&plotter.Grid{Horizontal: draw.LineStyle{Color: color.Gray{210}, Width: 0.3}})
	if err := f.addLines(p, addEntry); err != nil {
		return nil, nil, err
	}
	f.X.apply(&p.X, sans)
	f.Y.apply(&p.Y, sans)

	// The page has the plot on the left with a fixed width, and grows to the right and in height to fit the legend.
	legendSize := legend.Rectangle(draw.Canvas{}).Size()
	w := width + 1.2*legendSize.X + 3*margin // a viewer may substitute a wider font
	h := max(height, legendSize.Y+6*margin)
	svgCanvas, pdfCanvas := vgsvg.New(w, h), vgpdf.New(w, h)
	for _, canvas := range []vg.CanvasSizer{svgCanvas, windows1252{pdfCanvas}} {
		c := draw.New(canvas)
		c.SetColor(color.White)
		c.Fill(c.Path())
		p.Draw(draw.Crop(c, margin, width-w, margin, -margin))
		legend.Draw(draw.Crop(c, width+2*margin, 0, 0, -4*margin))
	}
	var svgText, pdfText bytes.Buffer
	_, svgErr := svgCanvas.WriteTo(&svgText)
	_, pdfErr := pdfCanvas.WriteTo(&pdfText)
	// Arial and Helvetica have the metrics of Liberation Sans, which the reader may not have installed.
	const family = `style="font-family:Liberation Sans`
	return bytes.ReplaceAll(svgText.Bytes(), []byte(family), []byte(family+",Arial,Helvetica,sans-serif")), pdfText.Bytes(), cmp.Or(svgErr, pdfErr)
}

// addEntryFunc adds an entry to the legend, unless the name is empty or has an entry already.
type addEntryFunc func(name string, thumbnails ...plot.Thumbnailer)

// addSpans adds the spans to a plot. Spans of one name share a colour.
// Only the first names get an entry in the legend, because further names repeat the colours.
func (f Figure) addSpans(p *plot.Plot, addEntry addEntryFunc) {
	numbers := map[string]int{} // numbers the names from 1, in the order of their first use
	for _, s := range f.Spans {
		numbers[s.Name] = cmp.Or(numbers[s.Name], len(numbers)+1)
		b := band{s, palette[(numbers[s.Name]+3)%Colours]} // spans begin at the fifth colour, and lines at the first
		p.Add(b)
		if numbers[s.Name] <= Colours {
			addEntry(s.Name, b)
		}
	}
}

// addLines adds the lines that have points to a plot, with their markers and error bars.
func (f Figure) addLines(p *plot.Plot, addEntry addEntryFunc) error {
	for _, l := range f.Lines {
		if len(l.XYs) == 0 {
			continue
		}
		line, markers, err := plotter.NewLinePoints(l.XYs)
		if err != nil {
			return err
		}
		line.Color, line.Width = palette[l.Colour%Colours], 1.2
		markers.Color, markers.Shape, markers.Radius = line.Color, draw.CircleGlyph{}, 2
		if l.Dashed {
			line.Dashes, line.Width = []vg.Length{3, 2}, 0.8
			markers.Shape = draw.RingGlyph{}
		}
		if l.Scatter {
			line.Width = 0
		}
		p.Add(line)
		if l.Markers || l.Scatter || len(l.XYs) == 1 { // a single point would be invisible without a marker
			p.Add(markers)
			addEntry(l.Name, line, markers)
		} else {
			addEntry(l.Name, line)
		}
		if len(l.YErrors) > 0 {
			p.Add(&plotter.YErrorBars{XYs: l.XYs, YErrors: l.YErrors, LineStyle: draw.LineStyle{Color: line.Color, Width: 0.8}, CapWidth: 5})
		}
	}
	return nil
}

// apply sets the text, range, scale and ticks of a plot's axis. The plot must have its data already,
// so that to.Min and to.Max are the range of the data.
func (a Axis) apply(to *plot.Axis, f font.Font) {
	to.Label.Text = label(a.Label, 50)
	to.Label.Padding = 4
	to.Label.TextStyle.Font = f
	to.Tick.Label.Font = font.From(f, 9)
	var ticker plot.Ticker = plot.DefaultTicks{}
	switch {
	case to.Min > to.Max: // no data
		to.Min, to.Max = 0, 1
	case len(a.Ticks) > 0: // the caller's ticks, with 5 % of room at both ends
		pad := cmp.Or((to.Max-to.Min)/20, max(1, math.Abs(to.Max)/20)) // the second term is for data with only one value
		to.Min, to.Max = to.Min-pad, to.Max+pad
		ticker = a.Ticks
	case a.Log && to.Min > 1e-9 && to.Max > 30*to.Min: // positive values with a wide range
		to.Min, to.Max = to.Min/1.2, to.Max*1.2
		to.Scale = plot.LogScale{}
		ticker = plot.LogTicks{}
	default: // a linear axis that includes zero and a.End
		to.Min, to.Max = min(0, to.Min*1.05), max(0, a.End, to.Max*1.05)
		if to.Max-to.Min < 1e-12 { // all values are zero
			to.Max = 1
		}
	}
	to.Tick.Marker = a.labelTicks(to, ticker)
}

// labelTicks returns the ticks of a ticker for an axis that has its final range and scale.
// Without a.Ticks, the labels are numbers. A label of a.Ticks is left out if it would overlap an earlier label.
func (a Axis) labelTicks(axis *plot.Axis, ticker plot.Ticker) (ticks plot.ConstantTicks) {
	logarithmic := axis.Scale == plot.LogScale{}
	fewDecades := logarithmic && axis.Max < 1000*axis.Min
	from := axis.Min
	if logarithmic {
		from /= 10 // LogTicks leaves out the lowest decade if that is below 1
	}
	for _, t := range ticker.Ticks(from, axis.Max) {
		if t.Value < axis.Min {
			continue
		}
		// A logarithmic axis of a few decades needs labels at 2 and 5 too.
		digit := strconv.FormatFloat(t.Value, 'e', 0, 64)[0] // the leading digit, such as 2 for 200
		atTwoOrFive := fewDecades && (digit == '2' || digit == '5')
		needsLabel := !t.IsMinor() || atTwoOrFive
		if len(a.Ticks) == 0 && needsLabel {
			t.Label = strconv.FormatFloat(t.Value, 'g', 6, 64)
		} else if slices.ContainsFunc(ticks, func(u plot.Tick) bool { return overlap(t, u, axis.Max-axis.Min) }) {
			t.Label = ""
		}
		ticks = append(ticks, plot.Tick{Value: t.Value, Label: label(t.Label, 20)})
	}
	return ticks
}

// overlap reports whether the labels of a new tick a and an earlier tick b touch on an x axis.
// length is the range of the axis, which has room for about 55 characters. A minor tick has no label.
func overlap(a, b plot.Tick, length float64) bool {
	distance := math.Abs(a.Value-b.Value) / length * 55 // in characters
	// The labels are centred, so they need half of each length, and a space. labelTicks cuts a label at 20 characters.
	needed := float64(min(len(a.Label), 20)+len(b.Label))/2 + 1
	return !b.IsMinor() && distance < needed
}

// label shortens a text to at most limit characters. The result has no character that XML forbids.
func label(text string, limit int) string {
	if runes := []rune(text); len(runes) > limit {
		text = string(runes[:limit-3]) + "..."
	}
	return cli.Plain(text)
}

// band draws a Span: a shaded range, with a line at its beginning.
type band struct {
	Span
	colour color.NRGBA
}

func (b band) Plot(c draw.Canvas, p *plot.Plot) {
	if x, _ := p.Transforms(&c); b.To >= p.X.Min && b.From <= p.X.Max {
		b.draw(c, x(max(b.From, p.X.Min)), x(min(b.To, p.X.Max)))
	}
}

// Thumbnail draws the entry of the legend. The factor 1e9 makes the shade fill the entry, unless the span is an instant.
func (b band) Thumbnail(c *draw.Canvas) { b.draw(*c, c.Min.X, c.X(min(1, 1e9*(b.To-b.From)))) }

func (b band) draw(c draw.Canvas, from, to vg.Length) {
	// The shade is the colour mixed with about six parts of white.
	tint := color.NRGBA{215 + b.colour.R/7, 215 + b.colour.G/7, 215 + b.colour.B/7, 255} // vgpdf changes transparent colours
	c.FillPolygon(tint, []vg.Point{{X: from, Y: c.Min.Y}, {X: to, Y: c.Min.Y}, {X: to, Y: c.Max.Y}, {X: from, Y: c.Max.Y}})
	c.StrokeLine2(draw.LineStyle{Color: b.colour, Width: 0.7}, from, c.Min.Y, from, c.Max.Y)
}

// windows1252 encodes text for vgpdf, which writes the bytes of UTF-8 with a font in Windows-1252.
type windows1252 struct{ *vgpdf.Canvas }

func (c windows1252) FillString(f font.Face, at vg.Point, text string) {
	text, _ = encoding.ReplaceUnsupported(charmap.Windows1252.NewEncoder()).String(text) // an unsupported character is no error
	c.Canvas.FillString(f, at, text)
}

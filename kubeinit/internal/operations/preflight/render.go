package preflight

import (
	"fmt"
	"io"
	"strings"

	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/probe"
	"github.com/planetmesh/planetmesh/kubeinit/internal/output/grid"
)

// Render writes a report as text: matrices of latency, loss and path MTU with one row per source host, and then the
// findings. colour enables terminal colours. Render returns the error of w.
func Render(w io.Writer, r *Report, inv *inventory.Inventory, findings []Finding, colour bool) error {
	p := &renderer{colour: colour}
	g := grid.New(matrixHosts(inv), r.Pairs, func(p *Pair) (string, string) { return p.From, p.To })
	if g.Size() > 1 {
		g.Write(&p.text, "round trip, ms", colour, cellRTT)
		g.Write(&p.text, "packets lost, %", colour, cellLoss)
		g.Write(&p.text, "path MTU, bytes", colour, cellMTU)
		p.line(textfmt.Dim, grid.Legend)
		p.line(textfmt.NoColour, "")
	}
	p.findings(findings)
	_, err := io.WriteString(w, p.text.String())
	return err
}

// renderer collects text.
type renderer struct {
	colour bool
	text   strings.Builder
}

func (p *renderer) put(colour textfmt.Colour, text string) {
	p.text.WriteString(textfmt.Paint(p.colour, colour, text))
}

func (p *renderer) line(colour textfmt.Colour, text string) {
	p.put(colour, text)
	p.text.WriteByte('\n')
}

// matrixHosts returns the hosts that take part in the measurements, grouped by site.
func matrixHosts(inv *inventory.Inventory) (hosts []grid.Host) {
	for _, s := range inv.Sites {
		for i := range inv.Hosts {
			if h := &inv.Hosts[i]; h.Site == s.Name && h.InCluster() {
				hosts = append(hosts, grid.Host{Name: h.Name, Site: h.Site})
			}
		}
	}
	return hosts
}

// cellRTT shows the median RTT of a direction in milliseconds, and marks an RTT above 100 ms.
func cellRTT(p *Pair) grid.Cell {
	if p.RTT == nil {
		unreachable := allLost(p) || p.Sent > 0 // probes were sent, and none was answered
		return grid.Missing(unreachable)
	}
	c := grid.RTT(p.RTT.P50)
	switch {
	case c.Value < 10: // keeps the decimal also where the value is rounded up to 10.0
		c.Text = fmt.Sprintf("%.1f", c.Value)
	case c.Value > 100:
		c.Level = grid.Doubtful
	}
	return c
}

// cellLoss shows the loss of a direction in per cent, and marks it by the thresholds of the findings.
func cellLoss(p *Pair) grid.Cell {
	loss, ok := p.Loss()
	c := grid.Loss(loss)
	switch {
	case !ok:
		return grid.Unknown
	case allLost(p):
		return grid.Cell{Text: grid.Nothing.Text, Level: grid.Bad, Value: 1}
	case loss > lossError:
		c.Text = fmt.Sprintf("%.0f", 100*loss)
		c.Level = grid.Bad
	case loss > lossWarning:
		c.Level = grid.Doubtful
	}
	return c
}

// cellMTU shows the path MTU of a direction. An exclamation mark stands for a PMTU black hole.
func cellMTU(p *Pair) grid.Cell {
	c := grid.MTU(p.MTU)
	switch {
	case p.Link == 0: // the MTU was not measured
		return grid.Missing(allLost(p))
	case p.MTU == 0: // even the smallest probe was lost
		c.Text = fmt.Sprintf("<%d", probe.MinMTU)
		c.Level = grid.Bad
	case p.MTU < p.Assumed: // the sender's kernel has not learned of the smaller MTU
		c.Text = fmt.Sprintf("%d!", p.MTU)
		c.Level = grid.Bad
	case p.MTU < minUsefulMTU:
		c.Level = grid.Bad
	}
	return c
}

// label is the severity in text output. JSON keeps "fault" for an error.
func (s Severity) label() string {
	if s == SeverityError {
		return "error"
	}
	return string(s)
}

// findings lists the findings with their fixes.
func (p *renderer) findings(findings []Finding) {
	if len(findings) == 0 {
		p.line(textfmt.Green, "no findings")
		return
	}
	counts := make(map[Severity]int)
	for _, f := range findings {
		counts[f.Severity]++
		colour := map[Severity]textfmt.Colour{SeverityError: textfmt.Red, SeverityWarning: textfmt.Yellow}[f.Severity]
		p.put(colour, fmt.Sprintf("%-8s", f.Severity.label()))
		p.line(textfmt.NoColour, fmt.Sprintf("%s [%s]", f.Text, f.ID))
		p.put(textfmt.Dim, "  fix   ")
		p.line(textfmt.NoColour, f.Fix)
	}
	p.line(textfmt.NoColour, "")
	var parts []string
	for _, s := range []Severity{SeverityError, SeverityWarning, SeverityNote} {
		if n := counts[s]; n > 0 {
			parts = append(parts, textfmt.Count(n, s.label()))
		}
	}
	p.line(textfmt.NoColour, strings.Join(parts, ", "))
}

// checkOutput is the output of check --json.
type checkOutput struct {
	Version  int       `json:"version"`
	Report   *Report   `json:"report"`
	Findings []Finding `json:"faults"`
}

// RenderJSON writes report and findings as one JSON object with the fields version,
// report and faults. The error is that of w.
func RenderJSON(w io.Writer, r *Report, findings []Finding) error {
	if findings == nil {
		findings = []Finding{}
	}
	return textfmt.PrintUnescapedJSON(w, checkOutput{ReportVersion, r, findings})
}

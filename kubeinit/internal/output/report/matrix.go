package report

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/kubeinit/internal/output/grid"
)

// gridSites is how many sites are shown at most.
const gridSites = 50

// writeMatrix writes the measurements as matrices, grouped by site. Rows are sources, and columns are destinations.
// With many hosts, the grid has one row for each site instead of each host.
func (r *Run) writeMatrix(b *strings.Builder) {
	g := r.grid()
	switch {
	case r.PairsDropped && len(r.Pairs) == 0:
		b.WriteString("the matrix of this run is no longer stored\n\n")
		return
	case g.Size() > gridSites:
		fmt.Fprintf(b, "the matrix of %d sites is too large to be shown: --json has it\n\n", g.Size())
		return
	case g.Size() < 2: // A matrix needs at least two rows.
		return
	}
	const colour = false
	g.Write(b, "round trip, ms, median/99 %", colour, cellRTT)
	g.Write(b, "packets lost, %", colour, cellLoss)
	g.Write(b, "path MTU, bytes", colour, cellMTU)
	g.Write(b, "clock of the column ahead of that of the row, ms", colour, cellOffset)
	b.WriteString(grid.Legend + "\n\n")
}

// grid returns the run's pairs as a grid. The grid has only the hosts that are part of a pair, sorted by site.
func (r *Run) grid() *grid.Grid[Pair] {
	measured := map[Text]bool{}
	for _, p := range r.Pairs {
		measured[p.From], measured[p.To] = true, true
	}
	var hosts []grid.Host
	for _, h := range r.Hosts {
		if measured[h.Name] {
			hosts = append(hosts, grid.Host{Name: string(h.Name), Site: string(h.Site)})
		}
	}
	slices.SortStableFunc(hosts, func(a, b grid.Host) int { return strings.Compare(a.Site, b.Site) })
	return grid.New(hosts, r.Pairs, func(p *Pair) (string, string) { return string(p.From), string(p.To) })
}

// cellRTT shows the median and the 99th percentile of the round-trip time. If no datagram was answered, the cell says
// "unreachable" for a pair that has sent datagrams, and "unknown" for any other pair.
func cellRTT(p *Pair) grid.Cell {
	if p.P50 <= 0 {
		return grid.Missing(p.Sent > 0)
	}
	c := grid.RTT(p.P50)
	c.Text += "/" + grid.RTT(p.P99).Text
	return c
}

// cellLoss shows the share of the datagrams that did not arrive. If none arrived, the cell says "unreachable".
func cellLoss(p *Pair) grid.Cell {
	if p.Sent <= 0 || p.Received <= 0 {
		return grid.Missing(p.Sent > 0)
	}
	return grid.Loss(max(0, 1-float64(p.Received)/float64(p.Sent)))
}

// cellMTU shows the path MTU. Without an MTU, the cell says "unreachable" if all datagrams were lost, and else "unknown".
func cellMTU(p *Pair) grid.Cell {
	if p.MTU <= 0 {
		return grid.Missing(p.Sent > 0 && p.Received <= 0)
	}
	return grid.MTU(p.MTU)
}

// cellOffset shows the clock offset with its sign. A larger offset is worse in either direction.
func cellOffset(p *Pair) grid.Cell {
	if p.Offset == nil {
		return grid.Unknown
	}
	ms := textfmt.InMilliseconds(*p.Offset)
	text := fmt.Sprintf("%+.1f", ms)
	if text == "+0.0" || text == "-0.0" {
		text = "0"
	}
	return grid.Cell{Text: text, Value: max(ms, -ms)}
}

// pathSummary sums up the pairs in one line: the range of the median round trips, the smallest path MTU and the total
// loss. The result is empty if nothing was measured.
func (r *Run) pathSummary() string {
	var least, most time.Duration
	mtu, sent, received := 0, 0, 0
	for i := range r.Pairs {
		p := &r.Pairs[i]
		if p.P50 > 0 && (least == 0 || p.P50 < least) {
			least = p.P50
		}
		most = max(most, p.P50)
		if p.MTU > 0 && (mtu == 0 || p.MTU < mtu) {
			mtu = p.MTU
		}
		// The counts come from hosts, and false counts must not overflow the sums or make the loss negative.
		plausible := p.Sent > 0 && p.Sent <= maxNumber && p.Received <= p.Sent
		if plausible {
			sent += p.Sent
			received += max(p.Received, 0)
		}
	}
	if sent == 0 || most == 0 {
		return ""
	}
	return fmt.Sprintf("round trips %s to %s ms, least path MTU %d, %.2g %% of %d packets lost",
		textfmt.Milliseconds(least, 1), textfmt.Milliseconds(most, 1), mtu, 100*(1-float64(received)/float64(sent)), sent)
}

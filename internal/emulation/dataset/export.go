package dataset

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/planet"
)

// Shadow needs an edge from each node to itself, and refuses a latency of 0 (src/main/network/graph/mod.rs).
const (
	selfLatency  = time.Millisecond
	leastLatency = time.Microsecond
)

// GML returns a planet at one moment as a network graph of Shadow, and notes on what the graph lacks. Shadow limits the
// bandwidth of hosts, not of links; hostRate is that limit in bits per second, for sites without their own.
func GML(p *planet.Planet, at time.Duration, hostRate int64) (text []byte, notes []string) {
	links := p.At(at)
	directed := 0 // GML's flag: 1 if the two directions of some pair differ
	var hasZeroDelay, hasOtherProperties bool
	for pair, l := range links {
		if back := links[planet.Pair{From: pair.To, To: pair.From}]; back.Delay != l.Delay || back.Loss != l.Loss {
			directed = 1
		}
		hasZeroDelay = hasZeroDelay || l.Delay < leastLatency
		hasOtherProperties = hasOtherProperties || l != planet.Link{Delay: l.Delay, Loss: l.Loss}
	}
	if hasZeroDelay {
		notes = append(notes, fmt.Sprintf("links without a delay get %v, because Shadow refuses 0", leastLatency))
	}
	if hasOtherProperties {
		notes = append(notes, "only delay and loss are exported: Shadow's edges have no other properties")
	}
	if slices.ContainsFunc(p.Changes, func(c planet.Change) bool { return c.At > 0 }) {
		notes = append(notes, fmt.Sprintf("the planet changes over time, and this is its state at %v; --at chooses another moment", at))
	}
	b := new(bytes.Buffer)
	fmt.Fprintf(b, "graph [\n  directed %d\n", directed)
	for i, s := range p.Sites {
		fmt.Fprintf(b, "  node [\n    id %d\n    label \"%s\"\n", i, s.Name)
		if s.Place != nil {
			fmt.Fprintf(b, "    latitude %s\n    longitude %s\n", gmlFloat(s.Place.Latitude), gmlFloat(s.Place.Longitude))
		}
		fmt.Fprintf(b, "    host_bandwidth_down \"%d Kbit\"\n    host_bandwidth_up \"%d Kbit\"\n  ]\n",
			cmp.Or(s.Download, hostRate)/1000, cmp.Or(s.Upload, hostRate)/1000)
	}
	for i, from := range p.Sites {
		for j, to := range p.Sites {
			if j < i && directed == 0 { // An undirected graph has one edge for both directions.
				continue
			}
			l, linked := links[planet.Pair{From: from.Name, To: to.Name}]
			if !linked { // within a site
				l.Delay = selfLatency
			}
			fmt.Fprintf(b, "  edge [\n    source %d\n    target %d\n    latency \"%s\"\n    packet_loss %s\n  ]\n", i, j, gmlTime(max(l.Delay, leastLatency)), gmlFloat(l.Loss))
		}
	}
	b.WriteString("]\n")
	return b.Bytes(), notes
}

// gmlFloat formats a number with a decimal point, because Shadow refuses an integer where it wants a float.
func gmlFloat(v float64) string {
	text := strconv.FormatFloat(v, 'f', -1, 64)
	if !strings.Contains(text, ".") {
		text += ".0"
	}
	return text
}

// gmlTime formats a duration as a whole number with a unit.
func gmlTime(d time.Duration) string {
	if d%time.Microsecond == 0 {
		return fmt.Sprint(d.Microseconds(), " us")
	}
	return fmt.Sprint(d.Nanoseconds(), " ns")
}

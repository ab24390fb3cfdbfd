package dataset

import (
	"cmp"
	"fmt"
	"html"
	"math"
	"regexp"
	"strconv"
	"strings"

	"github.com/planetmesh/planetmesh/planet"
)

// gmlReader reads a network graph of Shadow ("Network Graph Specification" in its guide). GML is a sequence of keys and
// values, in which a value may be another such sequence in brackets: graph [ node [ id 0 ] edge [ source 0 ... ] ].
// Each node becomes a location, and each edge becomes a sample of the one-way delay.
type gmlReader struct {
	*file
	in         *lines
	rest       string          // the unread part of the current line
	undirected bool            // each edge stands for both directions
	sawEdge    bool            // an edge has been read
	declared   map[uint16]bool // the locations that have a node
	used       map[uint16]int  // for each location, the line of the first edge that names it
}

// gmlItem has those attributes of a node or an edge that matter here.
type gmlItem struct {
	line                           int
	id, label, latitude, longitude string
	source, target, latency, loss  string
	upload, download               string
}

// readGML reads the only graph of a file, and checks that each end of an edge is a node of that graph.
func (f *file) readGML(in *lines) error {
	g := &gmlReader{file: f, in: in, undirected: true, declared: make(map[uint16]bool), used: make(map[uint16]int)}
	f.describe("GML graph of one-way delays")
	f.keepsLoops = true
	graphs := 0
	err := g.pairs("", func(key, value string) error {
		if key != "graph" || value != "[" {
			return g.ignore(value)
		}
		graphs++
		if graphs > 1 {
			return atLine(in.number, "a second graph: want one in a file")
		}
		return g.pairs("]", g.member)
	})
	if err = cmp.Or(in.err, err); err != nil {
		return err
	}
	for i, l := range f.locations {
		if line, used := g.used[uint16(i)]; used && !g.declared[uint16(i)] {
			return atLine(line, "no node has the id %.40q: want one for each source and target", l.key)
		}
	}
	return nil
}

// token returns the next bracket, word, or string with its quotes, and "" at the end. It skips comments.
func (g *gmlReader) token() string {
	g.rest = strings.TrimSpace(g.rest)
	for g.rest == "" || g.rest[0] == '#' {
		var ok bool
		g.rest, ok = g.in.next()
		if !ok {
			return ""
		}
		g.rest = strings.TrimSpace(g.rest)
	}
	end := gmlTokenLength(g.rest)
	token := g.rest[:end]
	g.rest = g.rest[end:]
	return token
}

// gmlTokenLength returns the length of the token at the start of text, which is not empty and begins with no space.
func gmlTokenLength(text string) int {
	if text[0] == '"' {
		end := 1
		for end < len(text) && text[end] != '"' {
			if text[end] == '\\' {
				end++ // skips the escaped character
			}
			end++
		}
		return min(end+1, len(text))
	}
	end := strings.IndexAny(text, " \t[]")
	if end < 0 {
		return len(text)
	}
	return max(1, end) // A bracket is a token of its own.
}

// pairs calls each for every key and its value, up to the token closing, which is "]" or "" for the end of the text.
// If a value is "[", the callback must read the rest of that list.
func (g *gmlReader) pairs(closing string, each func(key, value string) error) error {
	for key := g.token(); key != closing; key = g.token() {
		value := g.token()
		if value == "" {
			return atLine(g.in.number, "the text ends too early: want the whole file")
		}
		if value == "]" || key == "[" || key == "]" || key[0] == '"' {
			return atLine(g.in.number, "%.40q: want a key and a value", key+" "+value)
		}
		if err := each(key, value); err != nil {
			return err
		}
	}
	return nil
}

// ignore skips the rest of a value whose first token has been read. Only a list in brackets has further tokens.
func (g *gmlReader) ignore(value string) error {
	for depth := 0; ; value = g.token() {
		switch value {
		case "":
			return atLine(g.in.number, "the text ends too early: want the whole file")
		case "[":
			depth++
		case "]":
			depth--
		}
		if depth == 0 {
			return nil
		}
	}
}

// member reads one member of the graph: the flag "directed", a node or an edge. It skips other members.
func (g *gmlReader) member(key, value string) error {
	isNodeOrEdge := key == "node" || key == "edge"
	switch {
	case key == "directed":
		g.undirected = value == "0"
		isValid := value == "0" || value == "1"
		if g.sawEdge || !isValid {
			return atLine(g.in.number, "directed %.40q: want 0 or 1, before the first edge", value)
		}
		return nil
	case value != "[" || !isNodeOrEdge:
		return g.ignore(value)
	}
	item, err := g.item()
	if err != nil {
		return err
	}
	if key == "edge" {
		return g.edge(item)
	}
	if err := g.node(item); err != nil {
		return lineError{item.line, err}
	}
	return nil
}

// item reads the attributes of a node or an edge, up to the closing bracket.
func (g *gmlReader) item() (gmlItem, error) {
	item := gmlItem{line: g.in.number}
	err := g.pairs("]", func(key, value string) error {
		switch text := strings.Trim(value, `"`); strings.ToLower(key) {
		case "id":
			item.id = text
		case "label":
			item.label = text
		case "latitude":
			item.latitude = text
		case "longitude":
			item.longitude = text
		case "source":
			item.source = text
		case "target":
			item.target = text
		case "latency":
			item.latency = text
		case "packet_loss":
			item.loss = text
		case "host_bandwidth_up", "bandwidth_up":
			item.upload = text
		case "host_bandwidth_down", "bandwidth_down":
			item.download = text
		}
		return g.ignore(value)
	})
	return item, err
}

// node gives the location with the item's id its name, bandwidths and coordinates.
func (g *gmlReader) node(item gmlItem) error {
	i, err := g.locate(item.id)
	if err != nil || g.declared[i] {
		return fmt.Errorf("node with the id %.40q: want an id of its own", item.id)
	}
	g.declared[i] = true
	l := &g.locations[i]
	// A label such as "node at 1.2.3.4" gives the name 1.2.3.4. A node without a label is named after its id.
	l.name = cmp.Or(strings.TrimPrefix(html.UnescapeString(item.label), "node at "), "site"+item.id)
	l.upload, l.download = g.bandwidth(item.upload), g.bandwidth(item.download)
	l.place, err = placeOf(item.latitude, item.longitude)
	return err
}

// gmlBandwidth is a number of bits with a decimal or binary prefix, such as "10 Mbit" or "81920 Kibit".
var gmlBandwidth = regexp.MustCompile(`^([0-9.]+) *(?:([kmgt])(i?))?bits?$`)

// bandwidth returns bits per second, or 0 for a value that is missing or that a planet cannot have.
func (g *gmlReader) bandwidth(text string) int64 {
	if m := gmlBandwidth.FindStringSubmatch(strings.ToLower(text)); m != nil {
		number, _ := strconv.ParseFloat(m[1], 64) // 0 is refused below
		base := 1000.0
		if m[3] != "" { // a binary prefix, as in Kibit
			base = 1024
		}
		exponent := strings.Index(" kmgt", m[2]) // 0 without a prefix
		if rate, ok := planet.ParseRate(fmt.Sprintf("%.0fbit", number*math.Pow(base, float64(exponent)))); ok {
			return rate
		}
	}
	if text != "" {
		g.remark(fmt.Sprintf(`the host bandwidth %.40q is left out: want "1 Kbit" to "1000 Gbit"`, text))
	}
	return 0
}

// edge records the latency and the loss of an edge. In an undirected graph, it records them for both directions.
func (g *gmlReader) edge(item gmlItem) error {
	g.sawEdge = true
	from, errFrom := g.locate(item.source)
	to, errTo := g.locate(item.target)
	v, ok := parseValue(item.latency)
	loss, errLoss := strconv.ParseFloat(cmp.Or(item.loss, "0"), 32)
	switch {
	case errFrom != nil || errTo != nil:
		return atLine(item.line, "edge from %.40q to %.40q: want the ids of two nodes as source and target", item.source, item.target)
	case !ok || v.gap:
		return atLine(item.line, `edge with the latency %.40q: want one such as "10 ms"`, item.latency)
	case errLoss != nil || !(loss >= 0 && loss <= 1): // This form also refuses NaN.
		return atLine(item.line, "packet_loss %.40q: want a number from 0 to 1", item.loss)
	}
	g.used[from], g.used[to] = cmp.Or(g.used[from], item.line), cmp.Or(g.used[to], item.line)
	s := scale{unit: g.options.Unit, oneWay: true}
	if err := g.add(item.line, from, to, v, s, float32(loss)); err != nil {
		return err
	}
	if !g.undirected || from == to {
		return nil
	}
	return g.add(item.line, to, from, v, s, float32(loss))
}

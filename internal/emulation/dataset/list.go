package dataset

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"
)

// list is a table with one measurement in each row.
type list struct {
	*file
	header          row // may be empty
	columns         int
	from, to, value int // indexes of columns
	scale           scale
}

// Headers, as normalised by headerName.
var (
	fromHeader  = regexp.MustCompile(`^(from|src|source|origin|sender|sending)\b|\b(from|src|source)$`)
	toHeader    = regexp.MustCompile(`^(to|dst|dest|destination|target|receiver|receiving)\b|\b(to|dst|dest|destination)$`)
	meanHeader  = regexp.MustCompile(`median|p50|avg|average|mean`)
	bareMean    = regexp.MustCompile(`^(median|p50|avg|average|mean|time|value)( \pL{1,2})?$`)
	otherHeader = regexp.MustCompile(`loss|jitter|std|dev|\b(cnt|count|n|sd|bps|rate|bitrate|bandwidth|throughput|distance|km|hops|timestamp|date|p[6-9]\d)\b|\b(min|max)`)
)

// publishedInMilliseconds are the headers of data sets whose documentation gives the unit: the pings of WonderNetwork,
// and the statistics of RIPE Atlas in input-output-hk/ouroboros-leios, data/internet/ReadMe.md.
var publishedInMilliseconds = []string{
	"source,destination,timestamp,min,avg,max,mdev",
	"cty1,cty2,rtt cnt,rtt avg,rtt std,rtt min,rtt max",
	"asn1,asn2,rtt cnt,rtt avg,rtt std,rtt min,rtt max",
}

func headerName(cell string) string { return strings.ToLower(strings.Join(words(cell), " ")) }

func headerNames(r row) []string {
	names := make([]string, r.width())
	for i := range names {
		names[i] = headerName(r.cells[i])
	}
	return names
}

// ends returns the columns that are named like "from" and "to", if there are both.
func ends(names []string) (from, to int, ok bool) {
	from, to = slices.IndexFunc(names, fromHeader.MatchString), slices.IndexFunc(names, toHeader.MatchString)
	return from, to, from >= 0 && to >= 0 && from != to
}

// listHeader returns the index of the row that names the columns of a list, or -1.
func listHeader(head []row, column string) int {
	for i, r := range head[:max(len(head)-1, 0)] {
		if r.count(isText) < 3 || r.hasNumber() {
			continue
		}
		next, names := head[i+1], headerNames(r)
		_, _, named := ends(names)
		timed := slices.ContainsFunc(names[2:], func(name string) bool {
			return aboutTime.MatchString(name) || column != "" && name == headerName(column)
		})
		// A title may have such words too, but not as many as the table has columns.
		sameWidth, startsWithNames := len(next.cells) == len(r.cells), !isNumber(next.cell(0)) && !isNumber(next.cell(1))
		if named && (sameWidth || next.hasNumber() && (startsWithNames || timed && len(names) == 3)) ||
			timed && sameWidth && (next.hasNumber() || next.count(isText) < len(names)) {
			return i
		}
	}
	return -1
}

func (f *file) newList(header row) (*list, error) {
	names := headerNames(header)
	l := &list{file: f, header: header, columns: len(names)}
	var named bool
	if l.from, l.to, named = ends(names); !named {
		if l.from = slices.IndexFunc(header.cells, filled); len(names) > 3 && (names[l.from] == "id" || names[l.from] == "index") {
			l.from++
		}
		l.to = l.from + 1
	}
	var best []int
	bestRank := 1
	for i, name := range names {
		if rank := l.rank(name); i == l.from || i == l.to || rank < bestRank {
			continue
		} else if rank > bestRank {
			best, bestRank = nil, rank
		}
		best = append(best, i)
	}
	if len(best) != 1 {
		return nil, atLine(header.line, "cannot tell which column holds the latency: want --column with one of %.200q", strings.Join(header.cells, ", "))
	}
	l.value = best[0]
	var known time.Duration
	if slices.Contains(publishedInMilliseconds, strings.Join(names, ",")) {
		known = time.Millisecond
	}
	cells := header.cells
	l.scale = f.scaleOf(fmt.Sprintf("list (from %.40q to %.40q, column %.40q)", cells[l.from], cells[l.to], cells[l.value]), cells[l.value], known)
	return l, nil
}

// rank is higher for a column that is more likely to hold the typical latency, and 0 for one that does not.
func (l *list) rank(name string) int {
	switch timed := aboutTime.MatchString(name); {
	case l.o.Column != "" && name == headerName(l.o.Column):
		return 1
	case l.o.Column != "", name == "", otherHeader.MatchString(name):
		return 0
	case timed && meanHeader.MatchString(name):
		return 4
	case timed:
		return 3
	case bareMean.MatchString(name) && name != "time":
		return 2
	}
	return 1
}

// isThreeColumnList tells a list without a known header from a matrix that has three columns.
func isThreeColumnList(header row, data []row) (bool, error) {
	texts, zeroDiagonal := 0, true
	for i, r := range data {
		if r.width() > 3 && i == 0 {
			return false, nil
		}
		if isText(r.cell(1)) {
			texts++
		}
		if v, ok := parseValue(r.cell(i)); i < 3 && (!ok || v.number != 0) {
			zeroDiagonal = false
		}
	}
	whole := func(cell string) bool { return cell != "" && strings.Trim(cell, "0123456789") == "" }
	switch {
	case 2*texts > len(data):
		return true, nil
	case zeroDiagonal, slices.ContainsFunc(data, func(r row) bool { return r.width() > 3 || !whole(r.cell(0)) || !whole(r.cell(1)) }):
		return false, nil
	case len(data) > 3:
		return true, nil
	case header.cells != nil:
		return false, nil
	}
	return false, atLine(data[0].line, "three columns of numbers may be a list or a matrix: want a first line with from,to,rtt or with the names of the locations")
}

func (l *list) add(r row) error {
	if r.repeats(l.header) {
		return nil
	}
	v, ok := parseValue(r.cell(l.value))
	switch {
	case (r.count(filled) < 2 || len(r.cells) != l.columns && r.count(filled) != 2) && r.count(filled) == r.count(isText):
		l.skip(r.line)
		return nil
	case r.width() > l.columns:
		return atLine(r.line, "%d columns: want %d; quote a name or number that contains the separator", r.width(), l.columns)
	case !ok:
		return notATime(r, l.value)
	}
	from, errFrom := l.locate(r.cell(l.from))
	to, errTo := l.locate(r.cell(l.to))
	if err := cmp.Or(errFrom, errTo); err != nil {
		return lineError{r.line, err}
	}
	return l.file.add(r.line, from, to, v, l.scale, 0)
}

func (*list) end() error { return nil }

package dataset

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"
)

// list is a table with one measurement in each row:
//
//	from,to,rtt_min,rtt_avg
//	zurich,tokyo,231,240
//
// Published lists name their columns in many ways, and often have several statistics. The names in the header therefore
// decide which columns hold the source, the destination and the typical latency, which is rtt_avg here.
type list struct {
	*file
	header          row // may be empty
	columns         int // the number of columns
	from, to, value int // indexes of columns
	scale           scale
}

// Patterns for the headers of columns, as normalised by headerName. otherHeader matches columns that do not hold the
// typical latency. bareMean matches a header such as "avg" or "value ms", which does not say what was measured.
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

// headerName normalises a header to lower-case words with single spaces: rttMs and "RTT (ms)" both become "rtt ms".
func headerName(cell string) string { return strings.ToLower(strings.Join(words(cell), " ")) }

func headerNames(r row) []string {
	names := make([]string, r.width())
	for i := range names {
		names[i] = headerName(r.cells[i])
	}
	return names
}

// endColumns returns the columns that are named like "from" and "to", if there are both.
func endColumns(names []string) (from, to int, ok bool) {
	from, to = slices.IndexFunc(names, fromHeader.MatchString), slices.IndexFunc(names, toHeader.MatchString)
	return from, to, from >= 0 && to >= 0 && from != to
}

// listHeader returns the index of the header of a list among the first rows of a table, or -1 if no row is such a header.
// column is the header that the user has chosen with Options.Column, if any.
func listHeader(head []row, column string) int {
	for i, r := range head[:max(len(head)-1, 0)] {
		if isListHeader(r, head[i+1], column) {
			return i
		}
	}
	return -1
}

// isListHeader reports whether r is the header of a list. Such a header has at least three texts and no number, and names
// either the source and the destination, or a latency. A title may have such words too, so the next row must fit the header.
func isListHeader(r, next row, column string) bool {
	if r.count(isText) < 3 || r.hasNumber() {
		return false
	}
	names := headerNames(r)
	_, _, namesEnds := endColumns(names)
	namesLatency := slices.ContainsFunc(names[2:], func(name string) bool {
		isChosen := column != "" && name == headerName(column)
		return isChosen || aboutTime.MatchString(name)
	})
	sameWidth := len(next.cells) == len(r.cells)
	switch {
	case namesEnds && sameWidth:
		return true
	case namesEnds: // With another width, the next row must look like a measurement.
		nextStartsWithNames := !isNumber(next.cell(0)) && !isNumber(next.cell(1))
		isFromToLatency := namesLatency && len(names) == 3
		return next.hasNumber() && (nextStartsWithNames || isFromToLatency)
	case namesLatency && sameWidth:
		return next.hasNumber() || next.count(isText) < len(names) // The next row has a number or a placeholder.
	}
	return false
}

// newList returns the list with this header. The source and the destination are the columns with such names, or else the
// first two columns, not counting a column of row numbers. The values are in the single column with the highest rank.
func (f *file) newList(header row) (*list, error) {
	names := headerNames(header)
	l := &list{file: f, header: header, columns: len(names)}
	var named bool
	l.from, l.to, named = endColumns(names)
	if !named {
		l.from = slices.IndexFunc(header.cells, filled)
		if len(names) > 3 && (names[l.from] == "id" || names[l.from] == "index") {
			l.from++
		}
		l.to = l.from + 1
	}
	var best []int // the columns that have bestRank
	bestRank := 1
	for i, name := range names {
		rank := l.rank(name)
		if i == l.from || i == l.to || rank < bestRank {
			continue
		}
		if rank > bestRank {
			best = nil
			bestRank = rank
		}
		best = append(best, i)
	}
	if len(best) != 1 {
		return nil, atLine(header.line, "cannot tell which column holds the latency: want --column with one of %.200q", strings.Join(header.cells, ", "))
	}
	l.value = best[0]
	var known time.Duration // the unit that the publisher documents for this header, or 0
	if slices.Contains(publishedInMilliseconds, strings.Join(names, ",")) {
		known = time.Millisecond
	}
	cells := header.cells
	l.scale = f.scaleOf(fmt.Sprintf("list (from %.40q to %.40q, column %.40q)", cells[l.from], cells[l.to], cells[l.value]), cells[l.value], known)
	return l, nil
}

// rank is higher for a column that is more likely to hold the typical latency, and 0 for a column that does not hold it.
// With Options.Column, only the column of that name has a rank above 0.
func (l *list) rank(name string) int {
	switch timed := aboutTime.MatchString(name); {
	case l.options.Column != "" && name == headerName(l.options.Column):
		return 1
	case l.options.Column != "", name == "", otherHeader.MatchString(name):
		return 0
	case timed && meanHeader.MatchString(name): // such as "rtt avg"
		return 4
	case timed: // such as "latency"
		return 3
	case bareMean.MatchString(name) && name != "time": // such as "avg"; "time" alone may be a timestamp
		return 2
	}
	return 1 // An unknown header wins only if it is the single candidate.
}

// isThreeColumnList reports whether a table without a known header is a list of from, to and value, and not a matrix.
// Names in the second column mean a list. A table of only numbers is a list if its first two columns are whole numbers,
// it has more than three rows, and its diagonal is not zero. With at most three such rows and no header, the table could
// be either, and the result is an error.
func isThreeColumnList(header row, data []row) (bool, error) {
	texts := 0           // the rows with a name in the second column
	zeroDiagonal := true // as a matrix of three locations has it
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
	// A list without names identifies its locations by whole numbers.
	unfitForList := func(r row) bool { return r.width() > 3 || !whole(r.cell(0)) || !whole(r.cell(1)) }
	switch {
	case 2*texts > len(data): // A matrix has no names in its second column.
		return true, nil
	case zeroDiagonal, slices.ContainsFunc(data, unfitForList):
		return false, nil
	case len(data) > 3: // A square matrix with three columns has no more than three rows.
		return true, nil
	case header.cells != nil:
		return false, nil
	}
	return false, atLine(data[0].line, "three columns of numbers may be a list or a matrix: want a first line with from,to,rtt or with the names of the locations")
}

// isProse reports whether a row is a title or a footnote: it has only text, and lacks the shape of the list's rows.
func (l *list) isProse(r row) bool {
	n := r.count(filled)
	mayBePairWithoutValue := n == 2
	hasAllColumns := n > 2 && len(r.cells) == l.columns
	if mayBePairWithoutValue || hasAllColumns {
		return false
	}
	return r.count(isText) == n
}

// add records the measurement of a row. It skips prose and repetitions of the header.
func (l *list) add(r row) error {
	if r.repeats(l.header) {
		return nil
	}
	v, ok := parseValue(r.cell(l.value))
	switch {
	case l.isProse(r):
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

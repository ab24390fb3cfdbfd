package dataset

import (
	"cmp"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"
	"unicode"
)

// value is a cell that holds a time, or that says that there is none.
type value struct {
	text        string
	gap         bool // the cell is empty or a placeholder such as n/a
	number      float64
	unit        time.Duration // 0: the cell has no unit
	mark        byte          // the decimal mark that the cell has or implies; 0: none
	isAmbiguous bool          // mark may separate thousands instead, as in 1,234
}

// grouped matches numbers with one or two separators of thousands. A number with more is no time, but may be an IPv4
// address. Submatch 1 has the groups if commas separate them, and submatch 2 if points do.
var grouped = regexp.MustCompile(`^[1-9]\d{0,2}(?:((?:,\d{3}){1,2})(?:\.\d+)?|((?:\.\d{3}){1,2})(?:,\d+)?|(?:[ ']\d{3}){1,2}(?:[.,]\d+)?)$`)

// parseValue reads a number with a decimal point or comma and an optional unit, or a placeholder. It returns false for
// any other text.
func parseValue(text string) (value, bool) {
	v := value{text: text}
	if text == "" || text[0] < '0' || text[0] > '9' {
		switch strings.ToLower(text) {
		case "", "-", "--", "–", "—", "?", "*", "n/a", "#n/a", "na", "nan", "null", "none", "inf", "timeout", "-1", "-1.0", "-1,0":
			v.gap = true
			return v, true
		}
	}
	digits := strings.TrimRightFunc(text, unicode.IsLetter)
	if len(digits) < len(text) {
		v.unit = Unit(text[len(digits):])
		if v.unit == 0 {
			return v, false
		}
		digits = strings.TrimSpace(digits)
	}
	if strings.ContainsFunc(digits, func(r rune) bool { return (r < '0' || r > '9') && !strings.ContainsRune(".,eE+- '", r) }) {
		return v, false
	}
	if i := strings.IndexAny(digits, "., '"); i >= 0 {
		rest := digits[i+1:]
		isPointOrComma := digits[i] == '.' || digits[i] == ','
		if isPointOrComma && !strings.ContainsAny(rest, "., '") { // The number has a single mark.
			v.mark = digits[i]
			mayBeThousands := i >= 1 && i <= 3 && digits[0] > '0'
			threeDigitsFollow := len(rest) == 3 && !strings.ContainsAny(rest, "eE")
			v.isAmbiguous = mayBeThousands && threeDigitsFollow
		} else {
			digits, v.mark = ungroup(digits)
			if digits == "" {
				return v, false
			}
		}
	}
	var err error
	v.number, err = strconv.ParseFloat(strings.Replace(digits, ",", ".", 1), 64)
	return v, err == nil
}

// ungroup removes the separators of thousands, and returns the decimal mark that goes with them. digits is empty if text
// is no such number.
func ungroup(text string) (digits string, mark byte) {
	m := grouped.FindStringSubmatch(text)
	switch {
	case m == nil:
		return "", 0
	case m[1] != "":
		return strings.ReplaceAll(text, ",", ""), '.'
	case m[2] != "":
		return strings.ReplaceAll(text, ".", ""), ','
	}
	if i := strings.IndexAny(text, ".,"); i >= 0 {
		mark = text[i]
	}
	return strings.ReplaceAll(strings.ReplaceAll(text, " ", ""), "'", ""), mark
}

func isNumber(text string) bool {
	v, ok := parseValue(text)
	return ok && !v.gap
}

// isText reports whether a cell is neither a number, nor empty, nor a placeholder.
func isText(text string) bool {
	_, ok := parseValue(text)
	return !ok
}

// Unit returns the unit of time that a word names, or 0. Case does not matter, except that "US" is no unit.
func Unit(word string) time.Duration {
	if word == "us" {
		return time.Microsecond
	}
	switch strings.ToLower(word) {
	case "s", "sec", "secs", "second", "seconds":
		return time.Second
	case "ms", "msec", "millis", "millisecond", "milliseconds":
		return time.Millisecond
	case "µs", "μs", "usec", "microsecond", "microseconds":
		return time.Microsecond
	case "ns", "nsec", "nanosecond", "nanoseconds":
		return time.Nanosecond
	}
	return 0
}

// scale says what the numbers of a table mean.
type scale struct {
	unit   time.Duration // 0: unknown; negative: the file names several
	oneWay bool
}

var (
	camelCase  = regexp.MustCompile(`(\p{Ll})(\p{Lu})`)
	aboutTime  = regexp.MustCompile(`(?i)rtt|round.?trip|latenc|delay|\bpings?\b|\bowd\b`)
	saysRTT    = regexp.MustCompile(`(?i)rtt|round.?trip`)
	saysOneWay = regexp.MustCompile(`(?i)one.?way|\bowd\b`)
	titleUnit  = regexp.MustCompile(`(?i)(?:\bin |\bunits?: ?)(\pL+)|\s[(\[](\pL+)[)\]]`)
)

// words splits a header such as rtt_ms, rttMs or "RTT (ms)".
func words(header string) []string {
	return strings.FieldsFunc(camelCase.ReplaceAllString(header, "$1 $2"), func(r rune) bool { return !unicode.IsLetter(r) && !unicode.IsDigit(r) })
}

// readTitle notes what a line outside the tables says about their values, as in "Round-trip times in ms".
func (s *scale) readTitle(text string) {
	if !aboutTime.MatchString(text) && !strings.Contains(strings.ToLower(text), "unit") {
		return
	}
	for _, m := range titleUnit.FindAllStringSubmatch(text, -1) {
		switch unit := Unit(m[1] + m[2]); {
		case unit == 0: // The word is no unit of time.
		case s.unit != 0 && s.unit != unit:
			s.unit = -1 // The file names several units.
		default:
			s.unit = unit
		}
	}
	if oneWay, rtt := saysOneWay.MatchString(text), saysRTT.MatchString(text); oneWay || rtt {
		s.oneWay = !rtt
	}
}

// scaleOf returns the scale of the values below a header, and describes the layout with that scale in the notes.
// known is the unit of a published format, or 0. The options take precedence over the header, the header over known, and
// all of them over the titles.
func (f *file) scaleOf(layout, header string, known time.Duration) scale {
	parts := words(header)
	s := f.titles
	for _, word := range parts {
		known = cmp.Or(Unit(word), known)
	}
	stated := cmp.Or(known, s.unit)
	s.unit = cmp.Or(f.options.Unit, stated)
	if stated > 0 && stated != s.unit {
		f.remark(fmt.Sprintf("--unit %s overrides the file, which has %s", unitName(s.unit), unitName(stated)))
	}
	header = strings.Join(parts, " ")
	oneWayByTitle := s.oneWay && !saysRTT.MatchString(header)
	s.oneWay = f.options.OneWay || saysOneWay.MatchString(header) || oneWayByTitle
	f.describe(layout + " " + s.String())
	return s
}

func (s scale) String() string {
	text := "of round-trip times"
	if s.oneWay {
		text = "of one-way delays"
	}
	if s.unit > 0 {
		text += " in " + unitName(s.unit)
	}
	return text
}

func unitName(unit time.Duration) string { return strings.TrimPrefix(unit.String(), "1") }

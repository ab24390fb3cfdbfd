package dataset

import (
	"regexp"
	"strconv"
	"strings"
	"time"
	"unicode"
)

// value is a cell that holds a time, or that says that there is none.
//
// A mark is a point or a comma in a number. Files write decimals with either mark, so the cell 1,234 alone does not show
// whether it means 1.234 or 1234. Such a value is ambiguous. Its number is read with decimals, and file.resolveAmbiguous
// corrects the sample once the whole file is known.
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
			mayBeThousands := i >= 1 && i <= 3 && digits[0] > '0' // one to three digits before the mark, without a leading zero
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
	case m[1] != "": // as in 1,234.5
		return strings.ReplaceAll(text, ",", ""), '.'
	case m[2] != "": // as in 1.234,5
		return strings.ReplaceAll(text, ".", ""), ','
	}
	// Spaces or apostrophes separate the thousands, as in 1'234.5.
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

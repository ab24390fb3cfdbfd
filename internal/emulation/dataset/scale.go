package dataset

import (
	"cmp"
	"fmt"
	"regexp"
	"strings"
	"time"
	"unicode"
)

// scale says what the numbers of a table mean.
type scale struct {
	unit   time.Duration // 0: unknown; negative: the file names several
	oneWay bool
}

// Patterns for headers and titles. titleUnit captures a word that may be a unit, as in "in ms", "unit: ms" or "(ms)".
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

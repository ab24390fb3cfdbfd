package cli

import (
	"strings"
	"time"
	"unicode"
)

// Plain turns untrusted text into one line that neither moves the cursor nor changes the terminal. Newlines and tabs
// become spaces, and other unprintable characters become "·".
func Plain(s string) string {
	return strings.Map(func(r rune) rune {
		switch {
		case r == '\n' || r == '\t':
			return ' '
		case !unicode.IsPrint(r):
			return '·'
		}
		return r
	}, strings.TrimRight(s, "\r\n"))
}

// Took formats an elapsed time for people, rounded to suit its size: 0s, 340ms, 2.1s, 1m3s.
func Took(d time.Duration) string {
	switch {
	case d < 0:
		return "0s"
	case d < time.Second:
		return d.Round(time.Millisecond).String()
	case d < 10*time.Second:
		return d.Round(100 * time.Millisecond).String()
	}
	return d.Round(time.Second).String()
}

// TimeLayout is how commands show a point in time.
const TimeLayout = "2006-01-02 15:04 MST"

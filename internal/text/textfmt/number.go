package textfmt

import (
	"strconv"
	"time"
)

// Count returns a number with a noun whose plural ends in s: "1 host", "2 hosts".
func Count(n int, noun string) string {
	return strconv.Itoa(n) + " " + Plural(n, noun, noun+"s")
}

// Plural returns singular if n is 1, and plural otherwise.
func Plural(n int, singular, plural string) string {
	if n == 1 {
		return singular
	}
	return plural
}

// InMilliseconds converts a duration to milliseconds, and keeps the fraction.
func InMilliseconds(d time.Duration) float64 {
	return float64(d) / float64(time.Millisecond)
}

// Milliseconds formats a duration without its unit. A value below 10 ms gets the given number of decimals, and each
// further digit before the point takes one decimal away. With 2 decimals, the results are 0.42, 23.4 and 156.
func Milliseconds(d time.Duration, decimals int) string {
	halfStep := time.Millisecond / 2
	for range decimals {
		halfStep /= 10
	}
	// A value from limit on is rounded up to the next power of ten.
	for limit := 10*time.Millisecond - halfStep; decimals > 0 && d >= limit; limit *= 10 {
		decimals--
	}
	return strconv.FormatFloat(InMilliseconds(d), 'f', decimals, 64)
}

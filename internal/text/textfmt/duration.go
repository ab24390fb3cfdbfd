package textfmt

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"
)

const day = 24 * time.Hour

var errDuration = errors.New("want a duration such as 90d, 1d12h or 30m")

// ParseDuration is time.ParseDuration with whole days of 24 hours in front: 7d, 29d23h.
func ParseDuration(text string) (time.Duration, error) {
	count, rest, hasDays := strings.Cut(text, "d")
	if !hasDays {
		d, err := time.ParseDuration(text)
		if err != nil {
			return 0, errDuration
		}
		return d, nil
	}
	const maxDays = int64(math.MaxInt64 / day)
	n, err := strconv.ParseInt(count, 10, 64)
	if err != nil || n > maxDays || n < -maxDays {
		return 0, errDuration
	}
	days := (time.Duration(n) * day).Abs()
	d, err := time.ParseDuration("0s" + rest) // the prefix permits an empty rest, and forbids a sign after the days
	if err != nil || d > math.MaxInt64-days {
		return 0, errDuration
	}
	if strings.HasPrefix(count, "-") {
		return -days - d, nil
	}
	return days + d, nil
}

// Duration writes a duration that is not negative as a user types it: 30d, 1h30m.
func Duration(d time.Duration) string {
	var text strings.Builder
	for i, unit := range []time.Duration{day, time.Hour, time.Minute} {
		if d >= unit {
			fmt.Fprintf(&text, "%d%c", int64(d/unit), "dhm"[i])
			d %= unit
		}
	}
	if d != 0 {
		text.WriteString(d.String())
	}
	return cmp.Or(text.String(), "0s")
}

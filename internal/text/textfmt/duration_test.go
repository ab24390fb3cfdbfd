package textfmt

import (
	"math/rand/v2"
	"strconv"
	"testing"
	"time"
)

func TestDurationsTakeDays(t *testing.T) {
	for text, want := range map[string]time.Duration{
		"7d": 7 * day, "29d23h": 30*day - time.Hour, "1d02h": 26 * time.Hour, "-1d1h": -25 * time.Hour, "0": 0, "90m": 90 * time.Minute,
	} {
		if got, err := ParseDuration(text); got != want || err != nil {
			t.Errorf("%q: got %v, %v; want %v", text, got, err, want)
		}
	}
	for _, text := range []string{"", "d", "7", "1.5d", "1d1", "1d-1h", "1h1d", "1d1d", "1e3d", "106752d", "106751d24h", "7 d"} {
		if got, err := ParseDuration(text); err == nil {
			t.Errorf("%q is %v, want an error", text, got)
		}
	}
	random := rand.New(rand.NewPCG(1, 2))
	for range 1000 {
		days, rest := random.IntN(4000), time.Duration(random.Int64N(int64(day)))
		text := strconv.Itoa(days) + "d" + rest.String()
		if got, err := ParseDuration(text); got != time.Duration(days)*day+rest || err != nil {
			t.Fatalf("%q: got %v, %v", text, got, err)
		}
	}
}

func TestWrittenDurationsAreReadBack(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	for _, unit := range []time.Duration{time.Millisecond, time.Second, time.Minute, time.Hour, day} {
		for range 200 {
			want := time.Duration(random.IntN(5000)) * unit
			if got, err := ParseDuration(Duration(want)); got != want || err != nil {
				t.Fatalf("%v is written as %s, and read as %v, %v", want, Duration(want), got, err)
			}
		}
	}
}

func FuzzParseDuration(f *testing.F) {
	f.Add("1d12h")
	f.Add("-1.5h")
	f.Fuzz(func(t *testing.T, text string) {
		got, err := ParseDuration(text)
		if want, invalid := time.ParseDuration(text); invalid == nil && (err != nil || got != want) {
			t.Errorf("%q: got %v, %v; package time has %v", text, got, err, want)
		}
		if err == nil && got < 0 && text[0] != '-' {
			t.Errorf("%q overflows to %v", text, got)
		}
	})
}

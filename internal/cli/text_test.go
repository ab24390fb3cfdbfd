package cli

import (
	"testing"
	"time"
)

func TestTextFromElsewhereIsOneHarmlessLine(t *testing.T) {
	for text, want := range map[string]string{
		"a\nb\tc\r\n": "a b c", "\x1b[2Jx": "·[2Jx", "\u202ehost": "·host", "ä–…": "ä–…", "": "",
	} {
		if got := Plain(text); got != want {
			t.Errorf("Plain(%q) = %q, want %q", text, got, want)
		}
	}
}

func TestDurationsHaveTheDigitsThatCount(t *testing.T) {
	for d, want := range map[time.Duration]string{
		-time.Hour: "0s", 0: "0s", 339700 * time.Microsecond: "340ms", 2149 * time.Millisecond: "2.1s", 62600 * time.Millisecond: "1m3s",
	} {
		if got := Took(d); got != want {
			t.Errorf("Took(%d) = %s, want %s", d, got, want)
		}
	}
}

package plaintext

import (
	"strings"
	"testing"
	"unicode"
)

func TestTextOfWordProcessorsBecomesWhatWasTyped(t *testing.T) {
	for pasted, want := range map[string]string{
		"\u200bset\u00a0auth\u202f\u2018SHA256\u2019\u2060\n\tset\u3000x": "set auth 'SHA256'\n\tset x",
		"name \u201cB\u00fc\u00adro\u201d\ufeff":                          `name "Büro"`,
		"non\u2011breaking \u2212 minus":                                  "non-breaking - minus",
		"one\u2028two":                                                    "one\ntwo",
		"a – b — c":                                                       "a – b — c",
	} {
		if got := Typed(pasted); got != want {
			t.Errorf("Typed(%q) = %q, want %q", pasted, got, want)
		}
	}
}

func TestEverySpaceOfUnicodeIsOne(t *testing.T) {
	for r := range rune(unicode.MaxRune) {
		if want := r != ' ' && unicode.Is(unicode.Zs, r); IsSpace(r) != want {
			t.Errorf("IsSpace(%U) = %v, want %v", r, !want, want)
		}
	}
}

func TestTerminalsLeaveTheirText(t *testing.T) {
	for text, want := range map[string]string{
		"plain":                                     "plain",
		"\x1b[1;32mvyos@r30\x1b[0m:~$ show":         "vyos@r30:~$ show",
		"\x1b]0;vyos@r30: ~\x07vyos@r30:~$":         "vyos@r30:~$",
		"\x1b[?2004hset interf\x1b[K\x1b(Bace":      "set interface",
		"sett\b a\nb":                               "set a\nb",
		"\b\x1b[31m+ set\x1b[m\a":                   "+ set",
		"a line cut in the middle of a colour\x1b[": "a line cut in the middle of a colour",
	} {
		if got := StripTerminalControls(text); got != want {
			t.Errorf("Unescape(%q) = %q, want %q", text, got, want)
		}
	}
}

func FuzzTyped(f *testing.F) {
	f.Add("\x1b[1mBüro\u00a0\b\u009b")
	f.Add("\u201c\u2028\u00ad\ufeff")
	f.Fuzz(func(t *testing.T, s string) {
		typed := Typed(s)
		if again := Typed(typed); again != typed {
			t.Fatalf("Typed(%q) = %q, and typed again %q", s, typed, again)
		}
		if plain := StripTerminalControls(typed); strings.ContainsAny(plain, "\b\a") {
			t.Fatalf("Unescape(%q) = %q", typed, plain)
		}
	})
}

package finding

import (
	"os/exec"
	"strings"
	"testing"
)

func TestShellGetsEveryWordUnchanged(t *testing.T) {
	words := []string{"plain", "", "a b", "it's", "$(echo x)", "`echo x`", "a;b", "a\nb", "*", "~", `\`, `"`, "'", "a&&b", "#", "é"}
	out, err := exec.CommandContext(t.Context(), "sh", "-c", `printf '%s\0' `+Command(words...)).Output()
	if want := strings.Join(words, "\x00") + "\x00"; err != nil || string(out) != want {
		t.Errorf("got %q, %v; want %q", out, err, want)
	}
}

func TestLineHasTheCommandOrElseTheFix(t *testing.T) {
	for want, f := range map[string]Finding{
		"c":                 {Cause: "c"},
		"c; fix: f":         {Cause: "c", Fix: "f"},
		"c; fix: x":         {Cause: "c", Fix: "f", Command: "x"},
		"c; fix, on gw1: x": {Cause: "c", Command: "x", Host: "gw1"},
	} {
		if got := f.String(); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

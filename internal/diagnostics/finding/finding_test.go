package finding

import (
	"encoding/json"
	"os/exec"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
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

// A gateway of 0.6.0 sends and reads the findings of its peers with the field names of Go.
func TestFindingsPassBetweenReleases(t *testing.T) {
	type released struct {
		Check, Cause, Fix string
		Note              bool
	}
	old := released{Check: "exit-source", Cause: "c", Fix: "f", Note: true}
	text, err := json.Marshal(old)
	if err != nil {
		t.Fatal(err)
	}
	var got Finding
	want := Finding{Check: check.ExitSource, Cause: "c", Fix: "f", Note: true}
	if err := json.Unmarshal(text, &got); err != nil || got != want {
		t.Errorf("%s is read as %#v, %v", text, got, err)
	}
	if text, err = json.Marshal(want); err != nil {
		t.Fatal(err)
	}
	var back released
	if err := json.Unmarshal(text, &back); err != nil || back != old {
		t.Errorf("0.6.0 reads %s as %+v, %v", text, back, err)
	}
}

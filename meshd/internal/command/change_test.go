package command

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
)

func TestChangeReportsSuccessOnlyAfterConsentAndVerification(t *testing.T) {
	for _, tt := range []struct {
		name, unchanged string
		yes             bool
		missing         error
		want            string
	}{
		{name: "done", yes: true, want: "effect\nacted\ndone\n"},
		{name: "no consent", want: "effect\n"},
		{name: "effect missing", yes: true, missing: errors.New("missing"), want: "effect\nacted\n"},
		{name: "repeat", unchanged: "it is so", want: "it is so; nothing was changed\n"},
	} {
		var out strings.Builder
		cmd := new(cobra.Command)
		cmd.Flags().Bool("yes", tt.yes, "")
		cmd.SetIn(strings.NewReader(""))
		cmd.SetOut(&out)
		err := change{
			unchanged: tt.unchanged,
			effects:   []string{"effect", when(false, "no effect")},
			act:       func() error { _, err := out.WriteString("acted\n"); return err },
			verify:    func() (string, error) { return "done", tt.missing },
		}.run(cmd)
		if succeeds := tt.unchanged != "" || tt.yes && tt.missing == nil; out.String() != tt.want || (err == nil) != succeeds {
			t.Errorf("%s: printed %q with error %v, want %q", tt.name, &out, err, tt.want)
		}
	}
}

func TestPolicyPreviewShowsAMovedRule(t *testing.T) {
	got := policyDiff("allow a\ndeny b\nallow c\n", "deny b\nallow a\nallow c\n")
	if want := []string{"- allow a", "+ allow a"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

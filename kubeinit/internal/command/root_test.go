package command

import (
	"io"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/internal/cli"
)

func TestWaitMustBeAPositiveDuration(t *testing.T) {
	for text, valid := range map[string]bool{"": true, "20m": true, "20": false, "-1s": false} {
		var problem strings.Builder
		code := run(t.Context(), []string{"version"}, []string{"KUBEINIT_WAIT=" + text}, nil, io.Discard, &problem)
		if (code == cli.ExitDone) != valid || strings.Contains(problem.String(), "KUBEINIT_WAIT") == valid {
			t.Errorf("%q: exit code %d, %q; want valid: %v", text, code, &problem, valid)
		}
	}
}

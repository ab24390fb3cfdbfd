package mesh

import (
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/internal/system/meshunit"
)

func TestUpgradeOfAMemberWaitsForAnOldMeshd(t *testing.T) {
	for running, want := range map[string]string{"0.5": "", "0.4": `"compatibility: 0.4"`, "": "older than 0.6.0"} {
		c := newCloud(t)
		if _, _, err := c.join(); err != nil {
			t.Fatal(err)
		}
		c.compatibility = running
		b := c.machine("b")
		b.Put(meshunit.Program, "the previous release", 0o755, 0, 0)
		_, _, err := c.join()
		if (err == nil) != (want == "") || (err != nil && !strings.Contains(err.Error(), want)) {
			t.Errorf("compatibility %q: got %v, want %q", running, err, want)
		}
		program, err := b.ReadFile(t.Context(), meshunit.Program)
		if replaced := string(program) == "abc"; err != nil || replaced != (want == "") {
			t.Errorf("compatibility %q: the program is %q, %v", running, program, err)
		}
	}
}

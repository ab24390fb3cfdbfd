//go:build integration

package local

import (
	"bytes"
	"os/exec"
	"testing"

	"github.com/planetmesh/planetmesh/testbed/sidecar"
)

func TestDynamicAgentUsesItsOwnLibraries(t *testing.T) {
	t.Chdir(t.TempDir())
	if dynamic, err := installAgent("/usr/bin/grep", ".", "."); err != nil || !dynamic {
		t.Fatal(dynamic, err)
	}
	// The name of the script is the first argument, and so a file that grep searches.
	out, err := exec.Command("."+sidecar.Program, "-e", "libc", "/proc/self/maps").CombinedOutput()
	if err != nil || !bytes.Contains(out, []byte(libraryDir+"/lib/libc")) {
		t.Errorf("%v\n%s", err, out)
	}
}

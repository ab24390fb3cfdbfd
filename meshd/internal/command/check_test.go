package command

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/internal/cli"
)

func TestCheckWithoutAFileChecksTheDefaultOne(t *testing.T) {
	var out strings.Builder
	cmd, file := newCheck(), filepath.Join(t.TempDir(), "meshd.yaml")
	cmd.SetOut(&out)
	if err := checkConfig(cmd, nil, "", file); err != nil || out.String() != file+" does not exist: meshd run uses the defaults\n" {
		t.Errorf("without the file: %q, %v", &out, err)
	}
	if err := os.WriteFile(file, []byte("prot: 1\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := checkConfig(cmd, nil, "", file); cli.ExitCode(err) != cli.ExitFaults || !strings.HasPrefix(err.Error(), file+":1: ") {
		t.Errorf("with an error in it: %v", err)
	}
}

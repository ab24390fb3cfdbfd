package dnsd

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/text/encoding/unicode"

	"github.com/planetmesh/planetmesh/meshd/internal/conf"
)

func TestHostsFileIsDecodedLikeEveryText(t *testing.T) {
	c := conf.DNS{HostsFile: filepath.Join(t.TempDir(), "hosts")}
	wide, err := unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder().String("# Büro\r\n10.0.0.5 nas\r\n")
	if err != nil {
		t.Fatal(err)
	}
	var f hostsFile
	// The second file is refused, so the name of the first stays.
	for _, step := range []struct{ text, warning string }{
		{wide, ""},
		{"10.0.0.6 printer\n# B\xfcro\n", c.HostsFile + ": line 2: is not UTF-8"},
	} {
		if err := os.WriteFile(c.HostsFile, []byte(step.text), 0o600); err != nil {
			t.Fatal(err)
		}
		names, found := f.names(c)
		if len(names.Hosts) != 1 || names.Hosts[0].Name != "nas" {
			t.Errorf("%q publishes %v, want nas", step.text, names.Hosts)
		}
		if (len(found) > 0) != (step.warning != "") || len(found) > 0 && !strings.Contains(found[0].Cause, step.warning) {
			t.Errorf("%q warns of %v, want %q", step.text, found, step.warning)
		}
	}
}

//go:build unix

package core_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/planetmesh/planetmesh/overlay/core"
)

// Windows has ACLs in place of modes: see TestKeyThatEveryoneMayReadIsRefused.
func TestExposedKeyFilesAreRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newIssuer(t)
		w.stop()
		d := newDirectory(t, w.stores[0])
		cfg := w.config(0)
		cfg.Store = core.OpenDir(d.path)
		for _, name := range []string{"identity.key", "link.key", "wireguard.key", "issuer.key"} {
			for _, mode := range []os.FileMode{0o644, 0o640, 0o604, 0o620} {
				path := filepath.Join(d.path, name)
				if err := os.Chmod(path, mode); err != nil {
					t.Fatal(err)
				}
				err := w.mustNotOpen(name, cfg)
				if !errors.Is(err, core.ErrStateExposed) || !strings.Contains(err.Error(), path) ||
					!strings.Contains(err.Error(), fmt.Sprintf("%04o", mode)) {
					t.Errorf("%s with mode %o: got %v, want ErrStateExposed with path and mode", name, mode, err)
				}
				if err := os.Chmod(path, 0o600); err != nil {
					t.Fatal(err)
				}
			}
		}
		d.mustBe("exposed keys", d.files)
	})
}

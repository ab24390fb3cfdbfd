//go:build integration && packages

package actiontest

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
)

// enterScratchRoot is a script that runs a test binary in a scratch root. That is a copy-on-write view of this machine
// in memory, with loopback as its only network. $0 is an empty directory, $1 is the test binary, and $2 is the result of
// modelDir. The other arguments go to the test binary.
const enterScratchRoot = `mount -t tmpfs none "$0"; cd "$0"; mkdir up work root
mount -t overlay overlay -o lowerdir=/,upperdir=up,workdir=work root
mount --rbind /dev root/dev; mount -t proc proc root/proc; mount -t tmpfs none root/run; mount -t tmpfs none root/tmp
cp "$1" root/tmp/test; cp -r "$2" root/tmp/model; mkdir -p root/tmp/layer/package; shift 2; ip link set lo up; : >root` + scratchMark + `
exec chroot root env -C /tmp/layer/package -u TMPDIR /tmp/test "$@"`

// scratchMark exists only on the tmpfs of a scratch root.
const scratchMark = "/run/kubeinit-test-scratch-root"

// InScratchRoot reports whether the test runs in a scratch root, as process 1 of its namespace. Otherwise InScratchRoot
// runs the test again in a scratch root. The tests destroy their root, so no inherited variable counts as proof.
func InScratchRoot(t *testing.T) bool {
	t.Helper()
	if _, err := os.Stat(scratchMark); err == nil && os.Getpid() == 1 {
		return true
	}
	self, selfErr := os.Executable()
	data, dataErr := modelDir() // for kubetest.Reference
	if err := errors.Join(selfErr, dataErr); err != nil {
		t.Fatal(err)
	}
	out, err := exec.CommandContext(t.Context(), "unshare", "--mount", "--net", "--pid", "--fork", "--kill-child",
		"sh", "-ec", enterScratchRoot, t.TempDir(), self, data, "-test.v", "-test.run=^"+t.Name()+"$").CombinedOutput()
	t.Logf("%s", out)
	if err != nil {
		t.Fatal(err)
	}
	return false
}

// modelDir finds kubeinit/internal/model from the directory of a test, whose depth depends on the package.
func modelDir() (string, error) {
	for _, dir := range []string{"../model", "../../model"} {
		if _, err := os.Stat(dir); err == nil {
			return filepath.Abs(dir)
		}
	}
	return "", errors.New("kubeinit/internal/model is not one or two levels above the test")
}

// Shell runs a script and returns its output. The test fails if the script fails.
func Shell(t *testing.T, script string) string {
	t.Helper()
	out, err := exec.CommandContext(t.Context(), "sh", "-ec", script).CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", script, err, out)
	}
	return string(out)
}

// ScratchHost is the scratch root as a host.
type ScratchHost struct{ *host.Local }

// NewScratchHost returns the scratch root as the host node01.
func NewScratchHost() ScratchHost { return ScratchHost{host.NewLocal("node01", nil)} }

// RunUnit runs the command directly, because the scratch root has no systemd.
func (h ScratchHost) RunUnit(ctx context.Context, _ string, c host.Command) (host.Output, error) {
	return h.Run(ctx, c)
}

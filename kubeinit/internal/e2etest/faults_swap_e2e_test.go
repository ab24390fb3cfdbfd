//go:build e2ekube

package e2etest

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/check"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight"
	"github.com/planetmesh/planetmesh/lab/kubelab"
)

// swapReturns is a host with two swap files. The host runs in QEMU, because the laboratory's machines share a kernel
// and have no swap units.
var swapReturns = injection{name: "swap that comes back", alone: true,
	how: "on a machine in QEMU a line in /etc/fstab, of which systemd generates a unit as it does for zram, and an administrator's unit",
	want: []expected{{
		id: "swap-on", hosts: "alone", text: "alone has swap on ",
		fix: "swapoff -a && systemctl mask 'var-swap1.swap' && systemctl disable 'var-swap2.swap'",
	}},
}

const singleHostInventory = `cluster:
  name: alone
  version: "1.34"
  containerd: {mode: managed}
sites:
  - {name: here, mesh: none, prefixes: [192.168.10.0/24]}
hosts:
  - {name: alone, site: here, nodeIP: 192.168.10.101, roles: [control-plane, worker]}
`

// These scripts run check in the guest, before and after the printed fix.
const (
	guestNetwork = `ip link set lo up; ip link add lan type dummy && ip address add 192.168.10.101/24 dev lan && ip link set lan up && ip route add default via 192.168.10.1
check() { kubeinit check --json -f cluster.yaml >checked; echo "faults $(jq -c .faults checked)"; cat /proc/swaps; }
check
`
	guestFix = `jq -r '.faults[] | select(.id == "swap-on").cure' checked | sed 's/^on [^:]*: //; s/   #.*//' >fix
cat fix; sh -e fix; echo "exit status $?"
check
`
)

func TestCheckFixForSwapSurvivesAReboot(t *testing.T) {
	image := filepath.Join(t.TempDir(), "disk")
	if err := kubelab.Disk(t.Context(), image, t.Logf, func(root string) error { return prepareSwapHost(t, root) }); err != nil {
		t.Fatal(err)
	}
	before := boot(t, image, guestNetwork+guestFix)
	if len(before) != 2 {
		t.Fatalf("%d checks", len(before))
	}
	after := boot(t, image, guestNetwork)
	table := faultTable{}
	row := table.row(swapReturns)
	at := slices.IndexFunc(before[0], swapReturns.want[0].is)
	if at < 0 {
		t.Fatalf("not named: %+v", swapReturns.want[0])
	}
	row.add(before[0][at])
	for when, faults := range map[string][]preflight.Finding{"after the fix": before[1], "after a restart": after[0]} {
		if slices.ContainsFunc(faults, func(f preflight.Finding) bool { return f.ID == check.SwapOn }) {
			t.Errorf("%s it swaps: %+v", when, faults)
		}
	}
	row.after = "gone, also after a restart"
	t.Log(row.line())
	table.write(t, allFaults())
}

// prepareSwapHost adds two swap files to a root file system, and lets root log in to the same host over SSH.
func prepareSwapHost(t *testing.T, root string) error {
	t.Helper()
	const script = `cd "$1"
# A file that is swapped to has no holes, and the image would get one for each block of zeros.
for n in 1 2; do dd if=/dev/urandom of=var/swap$n bs=1M count=16 status=none && chmod 600 var/swap$n && mkswap -q var/swap$n; done
echo '/var/swap1 none swap sw 0 0' >>etc/fstab
printf '[Swap]\nWhat=/var/swap2\n[Install]\nWantedBy=swap.target\n' >etc/systemd/system/var-swap2.swap
chroot . systemctl --quiet enable var-swap2.swap
echo alone >etc/hostname
mkdir -p -m 700 root/.ssh
ssh-keygen -q -t ed25519 -N '' -f etc/ssh/ssh_host_ed25519_key
ssh-keygen -q -t ed25519 -N '' -f root/.ssh/id_ed25519
cp root/.ssh/id_ed25519.pub root/.ssh/authorized_keys
echo "192.168.10.101 $(cat etc/ssh/ssh_host_ed25519_key.pub)" >root/.ssh/known_hosts
install "$2" usr/local/bin/kubeinit
` + showOldKernel
	out, err := exec.CommandContext(t.Context(), "bash", "-ec", script, "prepareSwapHost", root, program(t, "kubeinit")).CombinedOutput()
	if len(out) > 0 {
		t.Logf("%s", out)
	}
	return errors.Join(err, os.WriteFile(filepath.Join(root, "root/cluster.yaml"), []byte(singleHostInventory), 0o600))
}

// boot starts the machine, runs a script there, and returns the faults that each check in it named.
func boot(t *testing.T, image, script string) [][]preflight.Finding {
	t.Helper()
	c := exec.CommandContext(context.WithoutCancel(t.Context()), "../../../.ci/guest", "-d", image, script)
	// On the host's clock, an SSH login on an emulated CPU can take longer than kubeinit's connect timeout.
	c.Env = append(os.Environ(), "GUEST_MEMORY=1024", "GUEST_ACCEL=icount")
	out, err := c.CombinedOutput()
	t.Logf("%s", out)
	if err != nil {
		t.Fatal(err)
	}
	var checks [][]preflight.Finding
	for line := range strings.Lines(string(out)) {
		text, found := strings.CutPrefix(line, "faults ")
		if !found {
			continue
		}
		var faults []preflight.Finding
		if err := json.Unmarshal([]byte(text), &faults); err != nil {
			t.Fatal(err)
		}
		checks = append(checks, faults)
	}
	return checks
}

//go:build integration

package meshlab_test

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

// rcCommon stands in for OpenWrt's /etc/rc.common and for procd, as far as the init scripts use them. Like procd, it does
// not wait for a process that it stops.
const rcCommon = `script=$1 action=$2
name=$(basename "$(readlink -f "$script")")
pid=/var/run/$name.pid
. "$script"
procd_open_instance() { :; }
procd_set_param() { if [ "$1" = command ]; then shift; command=$*; fi; }
procd_close_instance() { ($command & echo $! >"$pid"; wait; rm "$pid") </dev/null >>/var/log 2>&1 & }
procd_send_signal() { kill -"$3" "$(cat "/var/run/$1.pid")"; }
case $action in
boot | start) if [ "$USE_PROCD" ]; then start_service; else start; fi ;;
stop) [ ! -e "$pid" ] || kill "$(cat "$pid")" ;;
reload) reload_service ;;
running) [ -e "$pid" ] ;;
enable) ln -sf "../init.d/$name" "/etc/rc.d/S$START$name" ;;
disable) rm -f /etc/rc.d/S??"$name" ;;
*) exit 2 ;;
esac
`

// installOpenWrt fills the directory "root" with busybox, and with the files of the package from the repository $0 and the
// program $1. As on OpenWrt, /var is in RAM. The script S20network prints the unreachable routes that exist before the network.
const installOpenWrt = `mkdir -p root/bin root/usr/bin root/etc/init.d root/etc/rc.d root/etc/meshd root/dev root/proc root/sys root/tmp/run
ln -s tmp root/var; ln -s var/run root/run
cp "$(command -v busybox)" root/bin/; chroot root /bin/busybox --install -s /bin
cp "$1" root/usr/bin/meshd; cp rc.common root/etc/; cp "$0/examples/openwrt/meshd.yaml" root/etc/meshd/
for name in meshd meshd-killswitch; do install "$0/examples/openwrt/$name.init" "root/etc/init.d/$name"; done
install "$0"/packaging/scripts/openwrt/* root/
printf '#!/bin/sh\necho before the network: $(ip route | grep ^unreachable)\n' >root/etc/rc.d/S20network; chmod +x root/etc/rc.d/S20network`

// inOpenWrt runs the script $0 in that root directory, with the mounts of a system.
const inOpenWrt = `for d in dev proc sys; do mount --rbind /$d root/$d; done
exec chroot root /bin/env -i PATH=/bin:/usr/bin /bin/sh -ec "$0"`

func TestOpenWrtScriptsProtectFromBootUntilRemoval(t *testing.T) {
	t.Parallel()
	lab := newExitLab(t)
	lima := lab.World().Host("lima")
	before, snapshotErr := lima.Snapshot(t.Context())
	repository, pathErr := filepath.Abs("../..")
	ticket, ticketErr := lab.Ticket(testwait.Context(t), "zurich", siteOn("lima", "192.168.2.0/24"))
	if snapshotErr != nil || pathErr != nil || ticketErr != nil {
		t.Fatal(snapshotErr, pathErr, ticketErr)
	}
	mustWrite(t, lab, "lima", "rc.common", rcCommon)
	mustRun(t, lab, "lima", "sh", "-ec", installOpenWrt, repository, meshd)
	router := func(script string) string {
		t.Helper()
		return mustRun(t, lab, "lima", "unshare", "--mount", "sh", "-ec", inOpenWrt, script)
	}
	const stop = "/etc/init.d/meshd stop; while /etc/init.d/meshd running; do sleep 0.1; done"
	t.Cleanup(func() { _, _ = lima.Run(context.Background(), "unshare", "--mount", "sh", "-ec", inOpenWrt, stop) }) // after a failure
	boot := func(when string) {
		t.Helper()
		router(stop + "; rm -r /tmp/*; mkdir /tmp/run")
		mustRun(t, lab, "lima", "sh", "-ec", `nft delete table inet planetmesh-pm0; ip link set wan0 group default
			for f in -4 -6; do ip $f route flush table all proto 109; ip $f rule flush protocol 109; done`)
		mustRoute(t, lab, "lima", "192.168.1.5", "wan0", "with the power off")
		out := router(`for script in /etc/rc.d/S*; do $script boot 2>&1 || true; done`)
		if _, routes, _ := strings.Cut(out, "before the network:"); !strings.Contains(routes, "192.168.1.0/24") {
			t.Errorf("%s, the network starts without the unreachable routes:\n%s", when, out)
		}
		mustRun(t, lab, "lima", "nft", "list", "chain", "inet", "planetmesh-pm0", "egress-hook")
	}

	router("/postinstall; /etc/rc.d/S18meshd-killswitch boot")
	router(fmt.Sprintf("echo %s | meshd join -; /etc/init.d/meshd enable; /etc/init.d/meshd start", strings.TrimSpace(ticket)))
	mustBeSeenAs(t, lab, "pc", "192.168.1.5", "192.168.2.5")
	router("/etc/init.d/meshd reload; meshd status")
	boot("at a boot")
	mustBeSeenAs(t, lab, "pc", "192.168.1.5", "192.168.2.5")

	router("cp /etc/meshd/meshd.yaml /valid.yaml; echo nonsense >>/etc/meshd/meshd.yaml")
	boot("at a boot with an invalid configuration")
	router("while /etc/init.d/meshd running; do sleep 0.1; done; cp /valid.yaml /etc/meshd/meshd.yaml; /etc/init.d/meshd start")
	mustBeSeenAs(t, lab, "pc", "192.168.1.5", "192.168.2.5")

	if out := router("/preremove 2>&1; ls /etc/rc.d"); strings.TrimSpace(out) != "S20network" {
		t.Errorf("the removal and the remaining boot scripts:\n%s", out)
	}
	after, err := lima.Snapshot(t.Context())
	if diff := netlab.DiffSnapshots(before, after); err != nil || diff != nil {
		t.Errorf("the removal has left %q: %v", diff, err)
	}
}

//go:build integration

package meshlab_test

import (
	"testing"

	"github.com/planetmesh/planetmesh/lab/meshlab"
)

// keepPinging pings from a host until the test ends, with a new flow each second. An exit excuses a flow that has begun
// while another flow got replies.
func keepPinging(t *testing.T, lab *meshlab.Lab, host, to string) {
	t.Helper()
	ping := lab.World().Host(host).Command(t.Context(), "sh", "-c", `while :; do ping -qc 1 -W 0.5 "$0"; sleep 0.5; done`, to)
	if err := ping.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = ping.Wait() }) // the end of the test kills it
}

func TestHealthTellsAWrongVLANFromASilentLAN(t *testing.T) {
	t.Parallel()
	lab := newLab(t, lanTopology(lanSite{host: "nas", lan: "192.168.1", gateways: []string{"zurich"}}))
	mustEnrol(t, lab, "zurich", "zurich", "192.168.1.0/24", "")
	mustRun(t, lab, "nas", "sh", "-ec", "ip -4 address flush dev eth0; ip address add 10.9.9.3/24 dev eth0")
	keepPinging(t, lab, "zurich", "192.168.1.5")
	mustPrint(t, lab, "zurich", "gateways up; unknown: no host of the LAN answers on lan0", meshd+" health")
	keepPinging(t, lab, "nas", "10.9.9.1")
	mustPrint(t, lab, "zurich", "error: no host of the LAN answers on lan0, and that interface hears", meshd+" health")
	mustRun(t, lab, "zurich", meshd, "health", "--prefix", "192.168.1.0/24")
	mustRun(t, lab, "nas", "ip", "address", "add", "192.168.1.5/24", "dev", "eth0")
	mustPrint(t, lab, "zurich", `gateways up"`, meshd+" health --json")
	mustRun(t, lab, "zurich", "ip", "link", "set", "lan0", "down")
	mustPrint(t, lab, "zurich", "error: 192.168.1.0/24 is not reached from here", meshd+" health")
}

func TestHealthFailsAtBothEndsOfAnExitThatTranslatesToAnOldAddress(t *testing.T) {
	t.Parallel()
	lab := newExitLab(t)
	mustEnrol(t, lab, "lima", "lima", "192.168.2.0/24", "exitNode: zurich")
	mustRun(t, lab, "zurich", meshd, "grants", "add", "gw-zurich", "--exit", "--state", lab.StateDir("zurich"))
	mustBeSeenAs(t, lab, "pc", web4, "203.0.113.1")
	mustRun(t, lab, "zurich", "nft", "table ip old { chain c { type nat hook postrouting priority 0; iifname pm0 snat to 203.0.113.77; }; }")
	keepPinging(t, lab, "pc", web4)
	mustPrint(t, lab, "zurich", "error: this exit translates connections to 203.0.113.77", meshd+" health")
	mustPrint(t, lab, "lima", "error: exit gateway gw-zurich says", meshd+" health")
	mustRun(t, lab, "zurich", "nft", "delete", "table", "ip", "old")
	mustBeSeenAs(t, lab, "pc", web4, "203.0.113.1")
	for _, gateway := range []string{"zurich", "lima"} {
		mustPrint(t, lab, gateway, `gateways up"`, meshd+" health --json")
	}
}

func TestGatewayStartsWithAReadOnlyAndDamagedState(t *testing.T) {
	t.Parallel()
	lab := newLab(t, lanTopology(lanSite{host: "nas", lan: "192.168.1", gateways: []string{"zurich"}}))
	const script = `meshd=$0; state=$1/state; run=$1/run
		$meshd init --state $state --mesh acme --site zurich --prefix 192.168.1.0/24
		for file in peers records hostnet.journal hostnet.interface; do : >$state/$file; done
		mount --bind $state $state; mount -o remount,ro,bind $state
		timeout 120 $meshd run --state $state --run $run & trap "kill $!; wait" EXIT
		until $meshd status --run $run 2>&1 | grep 'without a cache file.*peers'; do kill -0 $!; sleep 0.1; done
		$meshd health --run $run`
	mustRun(t, lab, "zurich", "unshare", "--mount", "sh", "-ec", script, meshd, t.TempDir())
}

//go:build integration

package command

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/lab/netlab"
	"github.com/planetmesh/planetmesh/lab/netlab/netlabtest"
	"github.com/planetmesh/planetmesh/meshd/internal/attach"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
)

// buildWireGuard is for wg-quick: the kernel of a test machine may have no WireGuard.
func buildWireGuard(t *testing.T) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "wireguard-go")
	build := exec.CommandContext(t.Context(), "go", "build", "-trimpath", "-ldflags=-s", "-o", path, "golang.zx2c4.com/wireguard")
	build.Env = append(os.Environ(), "CGO_ENABLED=0") // as for meshd, whose packages are in the build cache
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("build wireguard-go: %v\n%s", err, out)
	}
	return path
}

// A laptop and the router of a small office have the real wg-quick and WireGuard, and
// what meshd prints for them.
func TestPlainWireGuardPeersAreInTheMesh(t *testing.T) {
	t.Parallel()
	userspace := buildWireGuard(t)
	ctx, cancel := context.WithTimeout(t.Context(), 3*testwait.Deadline)
	defer cancel()
	topology := netlab.Topology{Nets: []netlab.Net{{Name: "underlay", Prefixes: []netip.Prefix{netlab.Underlay4}}}}
	for _, n := range []int{10, 20, 30} {
		topology.AddSite(netlab.Site{Number: n, Hosts: []netlab.SiteHost{{Name: "h" + string(rune('0'+n/10)) + "0", Number: 101}}})
	}
	topology.Host("gw30").Forward = true
	topology.Hosts = append(topology.Hosts, netlab.HostSpec{Name: "laptop", Interfaces: []netlab.Iface{
		{Net: "underlay", Name: "eth0", Addrs: []netip.Prefix{netip.MustParsePrefix("10.4.0.200/16")}},
	}})
	lab, err := meshlab.Start(ctx, topology, program(t))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("log of gw10:\n%s", lab.Process("gw10").Log())
		}
		if err := lab.Close(); err != nil {
			t.Error(err)
		}
	})
	netlabtest.Snapshots(t, lab.World(), "gw10", "gw20")
	t.Cleanup(func() { // before the snapshots are compared
		for _, host := range []string{"gw10", "gw20"} {
			if err := lab.Uninstall(context.Background(), host); err != nil {
				t.Error(err)
			}
		}
	})
	sh := func(host, script string) string {
		t.Helper()
		out, err := lab.World().Host(host).Run(ctx, "sh", "-euc", script)
		if err != nil {
			t.Fatal(err)
		}
		return out
	}
	meshd := func(args ...string) string {
		t.Helper()
		out, err := lab.Meshd(ctx, "gw10", args...)
		if err != nil {
			t.Fatal(err)
		}
		return out
	}
	prefix := netip.MustParsePrefix
	err = lab.Up(ctx, "planet", []meshlab.Gateway{
		{Host: "gw10", Site: "10", Prefixes: []netip.Prefix{prefix("192.168.10.0/24"), prefix("10.66.10.0/24"), prefix("192.168.30.0/24")}},
		{Host: "gw20", Site: "20", Prefixes: []netip.Prefix{prefix("192.168.20.0/24")}},
	})
	if err != nil {
		t.Fatal(err)
	}
	// The router's file has only the prefixes that gw10 knows. So gw10 must learn of site 20 before gw10 restarts.
	if err := lab.AwaitRoutes(testwait.Context(t), "gw10", prefix("192.168.20.0/24")); err != nil {
		t.Fatal(err)
	}
	// The laptop's keys are made here, the router has its own.
	secret := strings.TrimSpace(sh("gw30", "wg genkey"))
	public := strings.TrimSpace(sh("gw30", "echo "+secret+" | wg pubkey"))
	config := lab.World().Host("gw10").Dir() + "/meshd.yaml"
	text := `wireguard:
  - {name: laptop, prefixes: [10.66.10.7/32]}
  - name: r30
    publicKey: ` + public + `
    tunnel: {local: 10.90.0.1, peer: 10.90.0.2}
    prefixes: [192.168.30.0/24]
`
	if err := lab.World().Host("gw10").WriteFile("meshd.yaml", []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := lab.Stop(ctx, "gw10"); err != nil {
		t.Fatal(err)
	}
	if err := lab.Run(ctx, "gw10", "--config", config); err != nil {
		t.Fatal(err)
	}

	up := func(host, device, file string) {
		t.Helper()
		if err := lab.World().Host(host).WriteFile(device+".conf", []byte(file), 0o600); err != nil {
			t.Fatal(err)
		}
		dir := lab.World().Host(host).Dir()
		quick := "WG_QUICK_USERSPACE_IMPLEMENTATION=" + userspace + " wg-quick "
		sh(host, quick+"up "+dir+"/"+device+".conf")
		t.Cleanup(func() {
			if _, err := lab.World().Host(host).Run(context.Background(), "sh", "-euc", quick+"down "+dir+"/"+device+".conf"); err != nil {
				t.Error(err)
			}
		})
	}
	flags := []string{"--config", config, "--gateway", "10.4.0.90"}
	up("laptop", "pmlaptop", meshd(append([]string{"wireguard", "laptop", "--show-key", "--interface", "pmlaptop"}, flags...)...))
	file := meshd(append([]string{"wireguard", "r30", "--interface", "pmr30"}, flags...)...)
	up("gw30", "pmr30", strings.Replace(file, "PRIVATE-KEY", secret, 1))

	for _, c := range []struct{ from, to string }{
		{"laptop", "192.168.20.101"}, {"laptop", "192.168.10.101"}, {"h20", "10.66.10.7"},
		{"h30", "192.168.20.101"}, {"h20", "192.168.30.101"}, {"laptop", "192.168.30.101"},
	} {
		if _, err := lab.World().Host(c.from).Ping(testwait.Context(t), netip.MustParseAddr(c.to)); err != nil {
			t.Errorf("%s to %s: %v", c.from, c.to, err)
		}
	}
	var s ctl.Status
	if err := json.Unmarshal([]byte(meshd("status", "--json")), &s); err != nil {
		t.Fatal(err)
	}
	for _, a := range s.Attachments {
		if a.State != attach.StateUp || a.Mode != attach.ModeWireGuard {
			t.Errorf("attachment %+v", a)
		}
	}
	// The laptop may speak for itself alone.
	sh("laptop", "ip address add 192.168.30.77/32 dev lo; ! ping -q -c 2 -i 0.2 -W 1 -I 192.168.30.77 192.168.20.101; ip address del 192.168.30.77/32 dev lo")

	// The laptop is lost, and its entry is removed while meshd is stopped. The next entry of that name has another key.
	publicKey := func() string {
		t.Helper()
		var s ctl.Status
		if err := json.Unmarshal([]byte(meshd("status", "--json")), &s); err != nil {
			t.Fatal(err)
		}
		return s.Attachments[0].PublicKey
	}
	lost := publicKey()
	for _, text := range []string{"", text} {
		if err := errors.Join(lab.Stop(ctx, "gw10"), lab.World().Host("gw10").WriteFile("meshd.yaml", []byte(text), 0o600), lab.Run(ctx, "gw10", "--config", config)); err != nil {
			t.Fatal(err)
		}
	}
	if retired := meshd("wireguard", "--retired"); publicKey() == lost || !strings.Contains(retired, "laptop") {
		t.Errorf("the key of the lost laptop is valid, or not among the retired ones:\n%s", retired)
	}
	if meshd("wireguard", "--restore-key", "laptop", "--yes"); publicKey() != lost {
		t.Error("the key was not restored")
	}
	if meshd("wireguard", "--new-key", "laptop", "--yes"); publicKey() == lost {
		t.Error("the key was not replaced")
	}
}

// The router has what docs/wireguard.md says for two gateways. The preferred one is killed, and comes back.
func TestWireGuardRouterChangesBetweenTwoGateways(t *testing.T) {
	t.Parallel()
	userspace := buildWireGuard(t)
	ctx, cancel := context.WithTimeout(t.Context(), 3*testwait.Deadline)
	defer cancel()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	lab, err := meshlab.Start(ctx, netlab.ReferenceMixed(), program(t))
	must(err)
	defer func() {
		if t.Failed() {
			t.Log(lab.Logs())
		}
		must(lab.Close())
	}()
	router := lab.World().Host("gw30")
	give := func(file, from string, args ...string) {
		t.Helper()
		text, err := lab.Meshd(ctx, from, append([]string{"wireguard", "--prefix", "192.168.10.0/24"}, args...)...)
		must(err)
		must(router.WriteFile(file, []byte(text), 0o600))
	}
	must(lab.Up(ctx, "planet", meshlab.MixedGateways()))
	for i, host := range netlab.MixedGateways {
		must(lab.Stop(ctx, host))
		must(lab.World().Host(host).WriteFile("meshd.yaml", fmt.Appendf(nil, `state: %s
wireguard:
  - {name: r30, priority: %[2]d, tunnel: {local: 10.9%[2]d.0.1, peer: 10.9%[2]d.0.2}, prefixes: [192.168.30.0/24]}
`, lab.StateDir(host), i), 0o600))
		must(lab.Run(ctx, host, "--config", "meshd.yaml"))
		device := fmt.Sprint("wg", i)
		give(device+".conf", host, "r30", "--config", "meshd.yaml", "--show-key", "--interface", device,
			"--gateway", lab.World().Host(host).Addr().String(), "--pair", []string{"preferred", "standby"}[i])
		must(lab.Shell(ctx, "gw30", "WG_QUICK_USERSPACE_IMPLEMENTATION="+userspace+" wg-quick up ./"+device+".conf"))
	}
	give("check", "gw30a", "--check-script", "--tunnel", "wg0=10.90.0.1", "--tunnel", "wg1=10.91.0.1")
	_, err = router.Start(ctx, "sh", "check", "-t", "360", "-s", "1")
	must(err)
	through := func(host, device string) {
		t.Helper()
		gateway, err := lab.Status(ctx, host)
		must(err)
		testwait.Until(t, func() error {
			s, err := lab.Status(ctx, "gw10")
			if got := via(ctl.Status{Status: s}); got != gateway.Self.Gateway {
				return fmt.Errorf("site 10 sends to %q, not to %s: %w", got, host, err)
			}
			return lab.Shell(ctx, "gw30", "ip route get 192.168.10.1 | grep "+device)
		})
		must(lab.World().CheckTCP(ctx, "node03", "master01", netip.Addr{}, 100_000))
	}
	through("gw30a", "wg0")
	must(lab.Kill("gw30a"))
	through("gw30b", "wg1")
	must(lab.Run(ctx, "gw30a", "--config", "meshd.yaml"))
	through("gw30a", "wg0")
}

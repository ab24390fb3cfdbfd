//go:build integration

package meshlab_test

import (
	"errors"
	"fmt"
	"net/netip"
	"os/exec"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

// mustFail runs meshd on gw10 by a shell line and returns its error output,
// which must be an error line and hints, with the given exit code.
func mustFail(t *testing.T, lab *meshlab.Lab, code int, script string) string {
	t.Helper()
	cmd := lab.World().Host("gw10").Command(testwait.Context(t), "sh", "-c", script, "sh", meshd, lab.StateDir("gw10"))
	out, err := cmd.CombinedOutput()
	exit, ok := err.(*exec.ExitError)
	if !ok || exit.ExitCode() != code {
		t.Fatalf("%s: got %v, want exit code %d:\n%s", script, err, code, out)
	}
	errors := 0
	for line := range strings.Lines(string(out)) {
		switch {
		case strings.HasPrefix(line, "error: "):
			errors++
		case strings.HasPrefix(line, "hint: "):
		case strings.Contains(line, "level="):
		default:
			t.Errorf("%s: neither error nor hint: %q", script, line)
		}
	}
	if errors != 1 {
		t.Errorf("%s: %d error lines, want one:\n%s", script, errors, out)
	}
	return string(out)
}

func TestBadHostGivesOneClearLineAndChangesNothing(t *testing.T) {
	t.Parallel()
	topology := netlab.Reference()
	lab := newLab(t, topology)
	gw10 := lab.World().Host("gw10")
	if _, err := lab.Init(testwait.Context(t), "acme", gateway(t, topology, "gw10")); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		name, script string
		want         []string
	}{
		{"no CAP_NET_ADMIN", `exec setpriv --bounding-set=-net_admin --inh-caps=-net_admin "$1" run --state "$2"`, []string{"CAP_NET_ADMIN"}},
		{"no /dev/net/tun", `exec unshare -m sh -c 'mount -t tmpfs none /dev/net && exec "$1" run --state "$2"' sh "$1" "$2"`, []string{"/dev/net/tun"}},
		{"nftables table taken", `nft 'table inet planetmesh-pm0 { chain c { counter; }; }'; "$1" run --state "$2"; c=$?; ` +
			`nft delete table inet planetmesh-pm0; exit $c`, []string{"another program"}},
		{"interface taken", `ip link add pm0 type bridge; "$1" run --state "$2"; c=$?; ip link del pm0; exit $c`, []string{"pm0"}},
		{"world-readable key", `chmod 644 "$2/wireguard.key"; "$1" run --state "$2"; c=$?; chmod 600 "$2/wireguard.key"; exit $c`, []string{"wireguard.key", "0644", "0600"}},
		{"damaged certificate", `cp "$2/certificate" /run/c; echo x >> "$2/certificate"; "$1" run --state "$2"; c=$?; cp /run/c "$2/certificate"; exit $c`, []string{"certificate", "damaged"}},
		{"damaged genesis", `cp "$2/genesis" /run/g; : > "$2/genesis"; "$1" run --state "$2"; c=$?; cp /run/g "$2/genesis"; exit $c`,
			[]string{"genesis", "damaged"}},
		{"full disk at init", `mkdir /run/full; mount -t tmpfs -o size=16k none /run/full; head -c 20k /dev/zero > /run/full/fill 2>/dev/null; ` +
			`"$1" init --mesh m --site s --prefix 10.1.0.0/16 --state /run/full/state; c=$?; test -e /run/full/state/certificate && c=9; umount /run/full; exit $c`, []string{"no space left"}},
		// meshd runs and warns, and fails when it cannot save at the stop.
		{"full disk at run", `cp -r "$2" /run/copy; mkdir /run/full2; mount -t tmpfs -o size=64k none /run/full2; cp -r /run/copy /run/full2/state; ` +
			`head -c 100k /dev/zero > /run/full2/fill 2>/dev/null; "$1" run --state /run/full2/state & ` +
			`until "$1" status --json 2>&1 | grep -q 'no space left' || ! kill -0 $!; do sleep 0.1; done; kill $!; wait $!; c=$?; ` +
			`"$1" cleanup --state /run/full2/state >/dev/null; umount /run/full2; exit $c`, []string{"no space left"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			before, err := gw10.Snapshot(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			out := mustFail(t, lab, 1, c.script)
			for _, want := range c.want {
				if !strings.Contains(out, want) {
					t.Errorf("output lacks %q:\n%s", want, out)
				}
			}
			after, err := gw10.Snapshot(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			if diff := netlab.DiffSnapshots(before, after); diff != nil {
				t.Errorf("host changed:\n%s", strings.Join(diff, "\n"))
			}
		})
	}
	t.Run("port in use", func(t *testing.T) {
		conn, err := gw10.ListenPacket(t.Context(), "udp", "0.0.0.0:17946")
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		if out := mustFail(t, lab, 1, `exec "$1" run --state "$2"`); !strings.Contains(out, "17946") {
			t.Errorf("output lacks the port:\n%s", out)
		}
	})
	t.Run("second instance", func(t *testing.T) {
		if err := lab.Run(testwait.Context(t), "gw10"); err != nil {
			t.Fatal(err)
		}
		if out := mustFail(t, lab, 1, `exec "$1" run --state "$2" --run /run/other`); !strings.Contains(out, "in use") {
			t.Errorf("output does not say that the state is in use:\n%s", out)
		}
		if err := lab.Stop(testwait.Context(t), "gw10"); err != nil {
			t.Fatal(err)
		}
	})
}

func TestHostWithoutIPv6ForwardsIPv4(t *testing.T) {
	t.Parallel()
	topology := netlab.Reference()
	topology.Host("gw20").NoIPv6 = true
	lab := newMesh(t, topology)
	mustBeFull(t, lab, netlab.PingOptions{})
	if s := mustStatus(t, lab, "gw20"); !strings.Contains(strings.Join(s.Warnings, "\n"), "ipv6 is switched off") {
		t.Errorf("no warning about IPv6: %q", s.Warnings)
	}
}

func TestForeignFirewallIsNamedWithTheRuleToAdd(t *testing.T) {
	t.Parallel()
	topology := netlab.Reference()
	topology.Host("gw20").Firewall = "table inet strict {\n chain strict_forward {\n  type filter hook forward priority 0; policy drop;\n }\n}\n"
	lab := newMesh(t, topology)
	var warning string
	testwait.Until(t, func() error {
		warning = strings.Join(mustStatus(t, lab, "gw20").Warnings, "\n")
		if strings.Contains(warning, "inet strict strict_forward") && strings.Contains(warning, "insert rule inet strict strict_forward") {
			return nil
		}
		return fmt.Errorf("warnings %q", warning)
	})
	m, err := lab.World().PingAll(t.Context(), netlab.PingOptions{Hosts: []string{"master01", "node01"}})
	if err != nil {
		t.Fatal(err)
	}
	if m.Reached() != 0 {
		t.Fatalf("the firewall does not drop:\n%v", m)
	}
	_, fix, _ := strings.Cut(warning, "fix: ")
	if _, err := lab.World().Host("gw20").Run(t.Context(), "sh", "-c", fix); err != nil {
		t.Fatal(err)
	}
	mustBeFull(t, lab, netlab.PingOptions{})

	// A script for two uplinks marks what the LAN sends, and leads it to one of them.
	mustRun(t, lab, "gw20", "sh", "-ec", "ip route add default via 10.4.0.90 table 100; ip rule add fwmark 1 lookup 100; "+
		"iptables -t mangle -A PREROUTING -i eth1 -j MARK --set-mark 1")
	fix = ""
	testwait.Until(t, func() error {
		for _, w := range mustStatus(t, lab, "gw20").Warnings {
			if strings.Contains(w, "fwmark 0x1 lookup 100 sends packets for 192.168.") {
				_, fix, _ = strings.Cut(w, "fix: ")
				return nil
			}
		}
		return errors.New("no warning names the rule about marks")
	})
	if m, err = lab.World().PingAll(t.Context(), netlab.PingOptions{Hosts: []string{"master01", "node01"}}); err != nil || m.Reached() != 0 {
		t.Fatalf("the rule does not lead past the mesh: %v\n%v", err, m)
	}
	mustRun(t, lab, "gw20", "sh", "-ec", fix)
	mustBeFull(t, lab, netlab.PingOptions{})
}

func TestPrefixThatCollidesWithALANIsRefusedLoudly(t *testing.T) {
	t.Parallel()
	topology := netlab.Reference()
	gw20 := topology.Host("gw20")
	for i := range gw20.Interfaces {
		if gw20.Interfaces[i].Name == "eth1" {
			gw20.Interfaces[i].Addrs = append(gw20.Interfaces[i].Addrs, netip.MustParsePrefix("192.168.30.77/24"))
		}
	}
	for i := range topology.Nets {
		if topology.Nets[i].Name == "lan20" {
			topology.Nets[i].Prefixes = append(topology.Nets[i].Prefixes, netip.MustParsePrefix("192.168.30.0/24"))
		}
	}
	lab := newLab(t, topology)
	gateways := meshlab.ReferenceGateways(topology)
	gateways[1].Prefixes = gateways[1].Prefixes[:1]
	if err := lab.Up(testwait.Context(t), "acme", gateways); err != nil {
		t.Fatal(err)
	}
	testwait.Until(t, func() error {
		s := mustStatus(t, lab, "gw20")
		for _, r := range s.Refused {
			if r.Prefix.String() == "192.168.30.0/24" && strings.Contains(r.Reason, "eth1") {
				return nil
			}
		}
		return fmt.Errorf("refused %+v", s.Refused)
	})
	if routes := routesTo(t, lab, "gw20"); strings.Contains(routes, "192.168.30.0/24") {
		t.Errorf("the route was installed over the LAN:\n%s", routes)
	}
}

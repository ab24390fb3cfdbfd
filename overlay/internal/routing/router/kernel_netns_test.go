//go:build integration && linux

package router

import (
	"cmp"
	"context"
	"errors"
	"net"
	"net/netip"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/lab/netlab"
	"github.com/planetmesh/planetmesh/lab/netlab/netlabtest"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers/peerstest"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// alone is the Port and the Listener of a gateway without peers.
type alone struct{}

func (alone) LocalPort() uint16                    { return 17946 }
func (alone) FragmentedPeers() []netip.AddrPort    { return nil }
func (alone) HostChanged()                         {}
func (alone) AnnouncementChanged()                 {}
func (alone) Rank(netip.Addr) (shared, first bool) { return false, true }

func (alone) IsStandby(netip.Prefix) bool { return false }

func (alone) OthersForwarding(context.Context, peerapi.ForwardingQuery) []*[2]Forwarding { return nil }

// onGateway is inNamespace with an open Host. Host.Run is not called, so only the calls of the test change the host.
func onGateway(t *testing.T, cfg Config, test func(h Host, want State) error) {
	t.Helper()
	inNamespace(t, cfg, func(cfg Config, want State) error {
		h, err := Open(cfg)
		if err != nil {
			return err
		}
		return errors.Join(test(h, want), h.Close(false))
	})
}

// inNamespace runs test in the namespace of a gateway that has the LAN 10.1.0.0/24, a default route, and the interfaces
// pm0 and wg0. The state announces nothing.
func inNamespace(t *testing.T, cfg Config, test func(cfg Config, want State) error) {
	t.Helper()
	gateway := netlabtest.Start(t, netlab.Topology{
		Nets: []netlab.Net{{Name: "lan", Prefixes: prefixes("10.1.0.0/24")}},
		Hosts: []netlab.HostSpec{{
			Name: "gw", Interfaces: []netlab.Iface{{Net: "lan", Name: "lan0", Addrs: prefixes("10.1.0.1/24")}}, Gateways: []netip.Addr{netip.MustParseAddr("10.1.0.254")},
		}},
	}).Host("gw")
	cfg.TUN, cfg.Interface, cfg.Dir, cfg.Report = true, "pm0", gateway.Dir(), peerstest.New().Report
	cfg.Port, cfg.Listener, cfg.LANs = alone{}, cmp.Or[Listener](cfg.Listener, alone{}), new(LANs)
	err := gateway.Do(func() error {
		if err := exec.Command("sh", "-ec", "ip tuntap add pm0 mode tun; ip tuntap add wg0 mode tun").Run(); err != nil {
			return err
		}
		want := State{Site: &site.Model{Map: cfg.Map}, Overlay: netip.MustParseAddr("fd00::1"), MTU: 1420, Held: func() []netip.Prefix { return nil }}
		return test(cfg, want)
	})
	if err != nil {
		t.Fatal(err)
	}
}

func followsDefaultRoute(addr string) bool {
	out, _ := exec.Command("ip", "route", "get", addr).Output() // an unreachable route is an error
	return strings.Contains(string(out), "via 10.1.0.254")
}

func TestMappedPrefixNeverFollowsTheDefaultRoute(t *testing.T) {
	mapped := meshtypes.PrefixMapping{LAN: netip.MustParsePrefix("10.1.0.0/24"), Mesh: netip.MustParsePrefix("10.200.1.0/24")}
	onGateway(t, Config{Map: meshtypes.PrefixMap{mapped}}, func(h Host, want State) (err error) {
		want.Site.Self.Granted = []netip.Prefix{mapped.Mesh}
		for _, want.Announced = range [][]netip.Prefix{{mapped.Mesh}, nil} {
			if err = errors.Join(err, h.Apply(t.Context(), want)); followsDefaultRoute("10.200.1.5") {
				t.Errorf("with %v announced, the mapped prefix follows the default route", want.Announced)
			}
		}
		return err
	})
}

func TestPrepareAddsUnreachableRoutesAndKeepsTheOthers(t *testing.T) {
	onGateway(t, Config{}, func(h Host, want State) error {
		want.Held = func() []netip.Prefix { return prefixes("10.2.0.0/24") }
		err := h.Apply(t.Context(), want)
		want.Held = func() []netip.Prefix { return prefixes("10.3.0.0/24") }
		err = errors.Join(err, h.Prepare(want))
		for addr, want := range map[string]bool{"10.2.0.5": false, "10.3.0.5": false, "10.4.0.5": true} {
			if got := followsDefaultRoute(addr); got != want {
				t.Errorf("%s follows the default route: %v, want %v", addr, got, want)
			}
		}
		return err
	})
}

func TestRestoredGatewayKeepsTheUnreachableRouteOfAnUnknownGrant(t *testing.T) {
	inNamespace(t, Config{}, func(cfg Config, want State) error {
		if err := hostnet.NewGuard("pm0", cfg.Report.Log).Add(prefixes("10.2.0.0/24", "10.3.0.0/24")); err != nil {
			return err
		}
		h, err := Open(cfg)
		if err != nil {
			return err
		}
		err = errors.Join(h.Refresh(prefixes("10.3.0.0/16")), h.Apply(t.Context(), want))
		if followsDefaultRoute("10.2.0.5") || !followsDefaultRoute("10.3.0.5") {
			t.Error("want an unreachable route only for the prefix without a known grant")
		}
		h.(*kernel).leaks.metPeer = time.Now().Add(-2 * catchUpTime)
		if err = errors.Join(err, h.Apply(t.Context(), want)); !followsDefaultRoute("10.2.0.5") {
			t.Error("the route has stayed after the peers have sent their records")
		}
		return errors.Join(err, h.Close(false))
	})
}

func TestBridgeThatBecomesAnUplinkPassesNothingBeforeTheNextApply(t *testing.T) {
	onGateway(t, Config{}, func(h Host, want State) error {
		want.Held = func() []netip.Prefix { return prefixes("10.2.0.0/24") }
		err := errors.Join(exec.Command("ip", "link", "add", "br0", "up", "type", "bridge").Run(), h.Apply(t.Context(), want),
			exec.Command("sh", "-ec", `ip address add 192.0.2.1/24 dev br0
				ip route add default via 192.0.2.254 table 101; ip rule add pref 2001 lookup 101`).Run())
		for to, passes := range map[string]bool{"10.2.0.5:53": false, "198.51.100.1:53": true} {
			if sendErr := exchange(netip.MustParseAddrPort("192.0.2.1:5000"), netip.MustParseAddrPort(to), false); (sendErr == nil) != passes {
				t.Errorf("datagram to %s: %v", to, sendErr)
			}
		}
		return err
	})
}

// A DHCP server decides whether a lease has a default route.
func TestUplinkOfTheLastRunStaysAnUplinkWithoutADefaultRoute(t *testing.T) {
	inNamespace(t, Config{}, func(cfg Config, want State) error {
		want.Held = func() []netip.Prefix { return prefixes("10.2.0.0/24") }
		h, err := Open(cfg)
		if err != nil {
			return err
		}
		lease := exec.Command("sh", "-ec", "ip route del default; ip route add 10.2.0.0/25 via 10.1.0.254 proto dhcp")
		if err := errors.Join(h.Apply(t.Context(), want), h.Close(true), lease.Run()); err != nil {
			return err
		}
		if h, err = Open(cfg); err != nil {
			return err
		}
		err = h.Apply(t.Context(), want)
		if exchange(netip.MustParseAddrPort("10.1.0.1:5000"), netip.MustParseAddrPort("10.2.0.5:53"), false) == nil {
			t.Error("a datagram for another site has left through the uplink")
		}
		return errors.Join(err, h.Close(false))
	})
}

// otherPort is the Port of a gateway whose port has changed.
type otherPort struct{ alone }

func (otherPort) LocalPort() uint16 { return 17947 }

// A routing rule for a second line takes the packets past the unreachable routes, so only the nftables rule drops them.
func TestRuleForUplinksLastsAsLongAsTheUnreachableRoutes(t *testing.T) {
	restart := func(h Host) error { return h.Close(true) }
	crash := Host.Detach // also leaves the whole table in the kernel
	for name, end := range map[string]func(Host) error{"restart": restart, "crash": crash} {
		for _, removal := range []string{"stop", "cleanup", "no interface", "another interface"} {
			inNamespace(t, Config{}, func(cfg Config, want State) error {
				h, err := Open(cfg)
				if err != nil {
					return err
				}
				must := func(err error) {
					if err != nil {
						t.Errorf("%s, %s: %v", name, removal, err)
					}
				}
				check := func(when string, port uint16, passes bool) {
					err := exchange(netip.AddrPortFrom(netip.MustParseAddr("10.1.0.1"), port), netip.MustParseAddrPort("10.2.0.5:53"), false)
					if (err == nil) != passes {
						t.Errorf("%s, %s: datagram from port %d %s: %v", name, removal, port, when, err)
					}
				}
				must(exec.Command("sh", "-ec", "ip route add default via 10.1.0.254 table 101; ip rule add pref 2001 lookup 101").Run())
				want.Held = func() []netip.Prefix { return prefixes("10.2.0.0/24") }
				want.Filter = policy.Filter{Rules: []policy.Rule{{}}}
				must(h.Apply(t.Context(), want))
				check("while the gateway runs", 5000, false)
				must(exec.Command("sh", "-ec", "(echo flush ruleset; nft list ruleset) >"+cfg.Dir+"/saved; nft flush ruleset").Run())
				check("after a flush", 5000, false)
				must(exec.Command("nft", "-f", cfg.Dir+"/saved").Run())
				check("after a saved ruleset is loaded", 5000, false)
				must(h.Apply(t.Context(), want)) // the saved copy is inactive, so Host.Run would replace it now
				must(end(h))
				check("between two runs", 5000, false)

				cfg.Port = otherPort{}
				failed, err := Open(cfg)
				if err != nil {
					return err
				}
				check("before the first Apply", 5000, false)
				check("before the first Apply", cfg.Port.LocalPort(), true)
				if rules, _ := exec.Command("nft", "list", "table", "inet", "planetmesh-pm0").Output(); strings.Contains(string(rules), "judged") {
					t.Errorf("%s: the ACL of the last run has stayed", name)
				}
				must(failed.Close(true))
				check("after a start that has failed", 5000, false)

				next, err := Open(cfg)
				if err != nil {
					return err
				}
				must(next.Apply(t.Context(), want))
				check("after the first Apply", 5000, false)
				must(next.Close(removal != "stop"))
				must(exec.Command("ip", "link", "delete", "pm0").Run())
				must(exec.Command("sh", "-ec", "nft flush ruleset; ip route flush proto 109").Run())
				stored, err := RestoreProtection(cfg.Dir, cfg.Report.Log)
				must(err)
				if check("at boot", 5000, removal == "stop"); stored == (removal == "stop") {
					t.Errorf("%s, %s: a protection is stored: %v", name, removal, stored)
				}
				cleanup := CleanupConfig{Interface: "pm0", Dir: cfg.Dir, Log: cfg.Report.Log}
				switch removal {
				case "cleanup":
					must(Cleanup(cleanup))
				case "no interface":
					cleanup.Interface = ""
					must(CleanupLastRun(cleanup))
				case "another interface":
					cleanup.Interface = "pm1"
					must(CleanupLastRun(cleanup))
					check("before the new interface exists", 5000, false)
					must(Cleanup(cleanup))
				}
				if tables, err := exec.Command("nft", "list", "tables").Output(); err != nil || len(tables) > 0 {
					t.Errorf("%s, %s: the host has the tables %q, %v", name, removal, tables, err)
				}
				return nil
			})
		}
	}
}

// ranked is the Listener of a gateway of a pair.
type ranked struct {
	alone
	active bool
}

func (r ranked) Rank(netip.Addr) (shared, first bool) { return true, r.active }

// exchange sends a datagram between two addresses of the host, and perhaps a reply.
func exchange(from, to netip.AddrPort, reply bool) (err error) {
	ends := [][2]netip.AddrPort{{from, to}}
	if reply {
		ends = append(ends, [2]netip.AddrPort{to, from})
	}
	for _, e := range ends {
		c, dialErr := net.DialUDP("udp", net.UDPAddrFromAddrPort(e[0]), net.UDPAddrFromAddrPort(e[1]))
		if dialErr != nil {
			return dialErr
		}
		_, writeErr := c.Write([]byte{1})
		err = errors.Join(err, writeErr, c.Close())
	}
	return err
}

func TestGatewaysOfAPairAgreeOnWhoHasOpenedAUDPFlow(t *testing.T) {
	local, remote := netip.MustParseAddrPort("10.1.0.1:5000"), netip.MustParseAddrPort("10.2.0.9:40000")
	for name, test := range map[string]struct {
		active               bool
		here, want           netip.AddrPort // who has sent first at this gateway, and who counts as the initiator
		replied, copyReplied bool
	}{
		"the standby had the request, and this gateway only the reply":     {active: true, here: local, want: remote},
		"the standby had the request, and this gateway all later packets":  {active: true, here: local, replied: true, want: remote},
		"the active gateway had the request, and this gateway the reply":   {here: local, want: remote},
		"this gateway had the request, and the standby the reply":          {active: true, here: remote, want: remote},
		"this gateway had the request, and the active gateway all others":  {here: remote, copyReplied: true, want: remote},
		"an outbound flow has moved here before its copy":                  {active: true, here: remote, replied: true, copyReplied: true, want: local},
		"an outbound flow has moved to the active gateway before its copy": {here: local, replied: true, copyReplied: true, want: local},
	} {
		onGateway(t, Config{Listener: ranked{active: test.active}}, func(h Host, want State) error {
			there := map[netip.AddrPort]netip.AddrPort{local: remote, remote: local}[test.here]
			want.Site.Self.Granted, want.Routes = prefixes("10.1.0.0/24"), prefixes("10.2.0.0/24")
			table, _ := ConntrackOf(h)
			var initiators []netip.AddrPort
			err := errors.Join(h.Apply(t.Context(), want), exec.Command("ip", "address", "add", remote.Addr().String(), "dev", "lo").Run(),
				exchange(test.here, there, test.replied),
				table.Add([]hostnet.Flow{{From: there, To: test.here, Unreplied: !test.copyReplied, Timeout: time.Hour}}),
				table.Flows(func(f hostnet.Flow) { initiators = append(initiators, f.From) }))
			if len(initiators) != 1 || initiators[0] != test.want {
				t.Errorf("%s: the entries begin at %v, want %v", name, initiators, test.want)
			}
			return err
		})
	}
}

func TestCopyOfATFTPTransferFollowsItsParent(t *testing.T) {
	server, client := netip.MustParseAddrPort("10.1.0.1:5000"), netip.MustParseAddrPort("10.2.0.9:40000")
	request := hostnet.Parent{From: client, To: netip.AddrPortFrom(server.Addr(), 69)}
	onGateway(t, Config{}, func(h Host, want State) (err error) {
		want.Announced = prefixes("10.1.0.0/24")
		want.Routes = prefixes("10.2.0.0/24")
		table, _ := ConntrackOf(h)
		for _, denied := range []uint16{69, 70, 69} {
			want.Filter = policy.At(policy.Member{}, []policy.Rule{{Protocol: policy.UDP, Low: denied, High: denied}}, nil)
			err = errors.Join(err, h.Apply(t.Context(), want),
				table.Add([]hostnet.Flow{{From: server, To: client, Parent: request, Timeout: time.Hour}}))
			if sendErr := exchange(server, client, false); (sendErr != nil) != (denied == 69) {
				t.Errorf("with port %d denied, a datagram of the transfer: %v", denied, sendErr)
			}
		}
		return errors.Join(err, table.Flows(func(f hostnet.Flow) {
			if f.Parent != request {
				t.Errorf("the table has %+v, want only the transfer with its parent", f)
			}
		}))
	})
}

func TestTunnelAddressStaysLocalWhileOtherTunnelsHaveIt(t *testing.T) {
	onGateway(t, Config{}, func(h Host, want State) error {
		local := []netip.Addr{netip.MustParseAddr("10.8.0.1")}
		first := site.Attachment{Interface: "wg0", MTU: 1420, Local: local, Prefixes: prefixes("10.8.0.0/24")}
		second := site.Attachment{Interface: "wg1", MTU: 1420, Local: local, Prefixes: prefixes("10.9.0.0/24")}
		err := exec.Command("ip", "tuntap", "add", "wg1", "mode", "tun").Run()
		for _, step := range []struct {
			name, announced string
			attached        []site.Attachment
		}{
			{"the overlay interface has a copy", "10.8.0.0/24", []site.Attachment{first}},
			{"the copy is removed", "10.1.0.0/24", []site.Attachment{first}},
			{"two tunnels have the address", "10.1.0.0/24", []site.Attachment{first, second}},
			{"the first tunnel is removed", "10.1.0.0/24", []site.Attachment{second}},
		} {
			want.Announced = prefixes(step.announced)
			want.Site = &site.Model{Attachments: step.attached}
			err = errors.Join(err, h.Apply(t.Context(), want), h.Apply(t.Context(), want))
			routes, listErr := exec.Command("ip", "-4", "route", "show", "table", "all", "dev", step.attached[0].Interface).Output()
			if !strings.Contains(string(routes), "local 10.8.0.1 ") || !strings.Contains(string(routes), step.attached[0].Prefixes[0].String()) {
				t.Errorf("%s: the tunnel has the routes %q, %v", step.name, routes, listErr)
			}
		}
		return err
	})
}

// The datagram that starts the lookup of a leaf makes a conntrack entry before the rules know the leaf.
func TestFlowToALeafIsStoppedBeforeTheDeviceHasTheLeaf(t *testing.T) {
	self := policy.Member{Organisation: "lab"}
	leaf := policy.Member{Organisation: "uni", Prefixes: prefixes("10.200.0.7/32", "fd00::7/128")}
	for _, newOnly := range []bool{false, true} {
		rules := []policy.Rule{{Outbound: true, NewOnly: newOnly, Protocol: policy.UDP, Low: 53, High: 53}}
		onGateway(t, Config{}, func(h Host, want State) error {
			check := func(when string, deniedPort uint16) {
				for from, to := range map[string]string{"10.1.0.1:5000": "10.200.0.7", "[fd00::1]:5000": "fd00::7"} {
					for _, port := range []uint16{53, 54} {
						err := exchange(netip.MustParseAddrPort(from), netip.AddrPortFrom(netip.MustParseAddr(to), port), false)
						if (err != nil) != (port == deniedPort) {
							t.Errorf("NewOnly %v, %s: datagram to %s port %d: %v", newOnly, when, to, port, err)
						}
					}
				}
			}
			want.Announced = prefixes("10.1.0.0/24")
			want.Routes = prefixes("10.200.0.0/16", "fd00::/64")
			want.Filter = policy.At(self, rules, nil)
			err := h.Apply(t.Context(), want)
			check("before the lookup", 0)
			want.Filter = policy.At(self, rules, []policy.Member{leaf})
			err = errors.Join(err, h.Prepare(want))
			check("after the lookup", 53)
			return err
		})
	}
}

// ACL rules name the source address of a gateway's containers, so a withdrawal at either gateway must not change that address.
func TestContainersOfAPairKeepTheirSourceAfterAWithdrawal(t *testing.T) {
	onGateway(t, Config{}, func(h Host, want State) (err error) {
		lan := prefixes("10.1.0.0/24")
		want.Site.Self.Granted = lan
		want.Site.Others = []site.Member{{Granted: lan}}
		for _, want.Announced = range [][]netip.Prefix{lan, nil} {
			err = errors.Join(err, h.Apply(t.Context(), want))
			if got := h.(*kernel).firewallRules(want, h.Facts()).Source; got != netip.MustParseAddr("10.1.0.1") {
				t.Errorf("with %v announced, containers have the source %v, want the gateway's address", want.Announced, got)
			}
		}
		return err
	})
}

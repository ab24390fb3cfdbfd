//go:build integration && linux

package router

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os/exec"
	"runtime"
	"slices"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
)

// allocatedBy returns the bytes that an action allocates, which include every netlink message that it receives.
func allocatedBy(action func()) int {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	action()
	runtime.ReadMemStats(&after)
	return int(after.TotalAlloc - before.TotalAlloc)
}

// addNAT translates the sources on the uplink lan0.
func addNAT(statement string) error {
	return exec.Command("sh", "-ec", `ip address add 10.1.0.9/24 dev lan0
		ip neighbour replace 10.1.0.254 lladdr 02:00:00:00:00:01 dev lan0
		nft 'table ip nat { chain c { type nat hook postrouting priority 100; oifname lan0 `+statement+`; }; }'`).Run()
}

// openFlows makes a conntrack entry for each of n ports on the internet.
func openFlows(n int) error {
	c, err := net.ListenUDP("udp4", nil)
	if err != nil {
		return err
	}
	defer c.Close()
	for port := 1; port <= n && err == nil; port++ {
		_, err = c.WriteToUDPAddrPort([]byte{1}, netip.AddrPortFrom(netip.MustParseAddr("198.51.100.1"), uint16(port)))
	}
	return err
}

func TestJoinAndRestartReadNoConntrackEntriesOfTheInternet(t *testing.T) {
	onGateway(t, Config{}, func(h Host, want State) error {
		rules, err := policy.Parse("acl", "deny from org:uni to any tcp 23")
		want.Announced = prefixes("10.1.0.0/24")
		join := func() {
			want.Routes = append(slices.Clip(want.Routes), prefixes(fmt.Sprintf("10.%d.0.0/24", 2+len(want.Routes)))...)
			want.Filter = policy.At(policy.Member{}, rules, []policy.Member{{Organisation: "uni", Prefixes: want.Routes}})
			err = errors.Join(err, h.Apply(t.Context(), want))
		}
		restart := func() { err = errors.Join(err, hostnet.Conntrack{}.IPv6Flows(func(hostnet.Flow) {})) }
		list := func() { err = errors.Join(err, hostnet.Conntrack{}.Flows(func(hostnet.Flow) {})) }
		err = errors.Join(err, addNAT("masquerade"))
		join()
		join()
		quietJoin, quietRestart, quietListing := allocatedBy(join), allocatedBy(restart), allocatedBy(list)
		err = errors.Join(err, openFlows(20000))
		listing := allocatedBy(list) - quietListing
		for event, more := range map[string]int{"join": allocatedBy(join) - quietJoin, "restart": allocatedBy(restart) - quietRestart} {
			if more >= listing/4 {
				t.Errorf("the entries cost a %s %d bytes, and a listing %d bytes", event, more, listing)
			}
		}
		return err
	})
}

func TestFlowThatIsOlderThanItsRouteLosesTheSourceOfTheUplink(t *testing.T) {
	for _, statement := range []string{"masquerade", "snat to 10.1.0.9"} {
		onGateway(t, Config{}, func(h Host, want State) error {
			from, to := netip.MustParseAddrPort("10.7.0.1:5000"), netip.MustParseAddrPort("10.2.0.9:53")
			want.Announced = prefixes("10.7.0.0/24")
			err := errors.Join(exec.Command("sh", "-ec", "ip address add 10.7.0.1/24 dev wg0; ip link set wg0 up").Run(),
				addNAT(statement), h.Apply(t.Context(), want), exchange(from, to, false))
			sources := func() (all []netip.Addr) {
				err = errors.Join(err, hostnet.Conntrack{}.Flows(func(f hostnet.Flow) { all = append(all, f.Connection().NATFrom) }))
				return all
			}
			before := sources()
			want.Routes = prefixes("10.2.0.0/24")
			err = errors.Join(err, h.Apply(t.Context(), want))
			_ = exchange(from, to, false) // the kernel drops the packet for which it deletes a masqueraded entry
			err = errors.Join(err, exchange(from, to, false))
			if after := sources(); len(before) != 1 || before[0] == from.Addr() || !slices.Equal(after, []netip.Addr{from.Addr()}) {
				t.Errorf("%s: the flow has the source %v before its route, and %v after it", statement, before, after)
			}
			return err
		})
	}
}

func TestApplySkipsTheHostUntilTheKernelReportsAChange(t *testing.T) {
	onGateway(t, Config{}, func(h Host, want State) error {
		changes := &h.(*kernel).changes
		changes.watched.Store(true)
		want.Routes = prefixes("10.2.0.0/24")
		err := h.Apply(t.Context(), want)
		for _, step := range []struct {
			name    string
			event   func()
			repairs bool
		}{
			{"no event", func() { changes.at = changes.at.Add(time.Hour) }, false},
			{"a notification", changes.note, true},
			{"a new route", func() { want.Routes = prefixes("10.2.0.0/24", "10.3.0.0/24") }, true},
			{"a later pass", func() { changes.at = changes.at.Add(-2 * settledFor) }, true},
		} {
			_ = exec.Command("ip", "route", "flush", "dev", "pm0").Run() // the check below shows a failure
			step.event()
			err = errors.Join(err, h.Apply(t.Context(), want))
			if repaired := !followsDefaultRoute("10.2.0.5"); repaired != step.repairs {
				t.Errorf("after %s, the route is repaired: %t", step.name, repaired)
			}
		}
		return err
	})
}

func TestLaterPassSkipsTheUplinkGuardUntilTheKernelReportsAChange(t *testing.T) {
	onGateway(t, Config{}, func(h Host, want State) error {
		changes := &h.(*kernel).changes
		changes.watched.Store(true)
		want.Held = func() []netip.Prefix { return prefixes("10.2.0.0/24") }
		hasGroup := func() bool { return exec.Command("sh", "-c", "ip link show lan0 | grep -q 'group 28789'").Run() == nil }
		err := errors.Join(h.Apply(t.Context(), want), exec.Command("ip", "link", "set", "lan0", "group", "default").Run())
		changes.at = changes.at.Add(-2 * settledFor)
		if err = errors.Join(err, h.Apply(t.Context(), want)); hasGroup() {
			t.Error("a pass without a notification has compared the interfaces")
		}
		changes.note()
		if err = errors.Join(err, h.Apply(t.Context(), want)); !hasGroup() {
			t.Error("a pass after a notification has not restored the group")
		}
		return err
	})
}

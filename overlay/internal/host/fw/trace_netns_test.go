//go:build integration && linux

package fw

import (
	"fmt"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
)

// traced sends a datagram from the LAN to a port of the far host, and returns the last thing that netfilter did with it.
func traced(t *testing.T, lan *peer, to netip.AddrPort) Passage {
	t.Helper()
	tracer, err := Trace(TraceConfig{Link: "pm0", Links: []string{"lan0"}, IPv6: to.Addr().Is6(), Words: []Word{{8, 0x01020304}}})
	if err != nil {
		t.Fatal(err)
	}
	defer tracer.Close()
	if err := lan.do(func() error {
		conn, err := net.ListenUDP("udp", nil)
		if err != nil {
			return err
		}
		defer conn.Close()
		_, _ = conn.WriteToUDPAddrPort([]byte("other"), to) // must not be traced
		_, err = conn.WriteToUDPAddrPort([]byte{1, 2, 3, 4}, to)
		return err
	}); err != nil {
		t.Fatal(err)
	}
	for end := time.Now().Add(testwait.Deadline); ; time.Sleep(10 * time.Millisecond) {
		all, err := tracer.Passages()
		if err != nil || len(all) > 1 || time.Now().After(end) {
			t.Fatalf("passages %+v, %v; want one", all, err)
		}
		if len(all) == 1 && (len(all[0].Drops) > 0 || all[0].Hook == Postrouting && all[0].Passed) {
			return all[0]
		}
	}
}

func TestTraceNamesTheRuleAndItsFixOpensOnlyTheFlow(t *testing.T) {
	if !isolated(t) {
		return
	}
	lan, _ := newWorld(t)
	rules := map[string]string{
		"nft 'table inet f { chain c { type filter hook postrouting priority 500; udp dport { 7, 8 } drop; }; }'":                   "postrouting: the rule with handle",
		"nft 'table inet f { chain c { type filter hook forward priority 0; policy drop; }; }'":                                     "forward: the policy of chain c in table inet f",
		"IPT-nft -N X; IPT-nft -A X -p tcp -j DROP; IPT-nft -A X -m multiport -p udp --dports 7,8 -j DROP; IPT-nft -A FORWARD -j X": "forward: rule 2 of chain X",
		"IPT-legacy -t raw -A PREROUTING -p tcp -j DROP; IPT-legacy -t raw -A PREROUTING -p udp --dport 7:8 -j DROP":                "prerouting: rule 2 of chain PREROUTING",
		"IPT-legacy -P FORWARD DROP": "forward: the policy of chain FORWARD",
	}
	for iptables, ends := range map[string][2]string{"iptables": {"192.168.10.2/32", "192.168.20.2"}, "ip6tables": {"fd10::2/128", "fd20::2"}} {
		from, to := netip.MustParsePrefix(ends[0]), netip.MustParseAddr(ends[1])
		for commands, want := range rules {
			commands = strings.ReplaceAll(commands, "IPT", iptables)
			sh(t, commands)
			p := traced(t, lan, netip.AddrPortFrom(to, 7))
			if len(p.Drops) != 1 || !strings.HasPrefix(fmt.Sprint(p.Hook, ": ", p.Drops[0]), want) {
				t.Fatalf("%s: dropped in %v by %v, want %s", commands, p.Hook, p.Drops, want)
			}
			fix := p.Drops[0].Accept(Match{From: from, To: to, Protocol: "udp", Port: 7})
			sh(t, strings.Replace(fix, iptables+" ", iptables+"-nft ", 1))
			if p := traced(t, lan, netip.AddrPortFrom(to, 7)); len(p.Drops) > 0 || p.Out != int(indexOf("pm0")) {
				t.Errorf("after %s: %+v", fix, p)
			}
			if p := traced(t, lan, netip.AddrPortFrom(to, 8)); len(p.Drops) == 0 {
				t.Errorf("%s opens another port", fix)
			}
			if strings.Contains(sh(t, "nft list tables"), "trace") {
				t.Error("a table of a trace remains")
			}
			sh(t, flush)
		}
	}
}

// The gateway would take such packets for a fault of its host, or for traffic that works.
func TestTransitCountsNoContainedPacket(t *testing.T) {
	if !isolated(t) {
		return
	}
	lan, _ := newWorld(t)
	f := mustOpen(t, "pm0")
	mustApply(t, f, Desired{CountTransit: true})
	tracer, err := Trace(TraceConfig{Link: "pm0", Words: []Word{{8, 0x01020304}}, Contain: true})
	if err != nil {
		t.Fatal(err)
	}
	defer tracer.Close()
	if err := lan.do(func() error {
		conn, err := net.Dial("udp", "192.168.20.2:9")
		if err != nil {
			return err
		}
		defer conn.Close()
		if _, err = conn.Write([]byte{1, 2, 3, 4}); err == nil {
			_, err = conn.Write([]byte("other"))
		}
		return err
	}); err != nil {
		t.Fatal(err)
	}
	testwait.True(t, "both packets have reached the end of postrouting", func() bool {
		all, err := tracer.Passages()
		got, _, _ := f.Transit()
		return err == nil && got[0].Out.Passed > 0 && len(all) == 1 && all[0].Hook == Postrouting && all[0].Passed
	})
	if got, _, err := f.Transit(); err != nil || got[0].Out != (Direction{Offered: 1, Entered: 1, Left: 1, Passed: 1}) {
		t.Errorf("got %+v, %v; want only the other packet", got[0].Out, err)
	}
}

func TestTraceOfAKilledProcessIsRemoved(t *testing.T) {
	if !isolated(t) {
		return
	}
	sh(t, "nft add table inet "+TableName("pm0"))
	tracer, err := Trace(TraceConfig{Link: "pm0", Links: []string{"absent"}, Words: []Word{{8, 1}}})
	if err != nil {
		t.Fatal(err)
	}
	if err := RemoveTraces("pm0"); err != nil || sh(t, "nft list tables") != "table inet "+TableName("pm0")+"\n" {
		t.Errorf("%v, and these tables remain:\n%s", err, sh(t, "nft list tables"))
	}
	if _, err := tracer.Passages(); err == nil {
		t.Error("a trace without its table claims to be complete")
	}
}

func TestFirewallOfContainersIsCertainOnceTheLANIsKnown(t *testing.T) {
	if !isolated(t) {
		return
	}
	sh(t, "iptables-nft -P FORWARD DROP; iptables-nft -A FORWARD -i docker0 -j ACCEPT; iptables-nft -A FORWARD -o docker0 -j ACCEPT")
	found, err := Diagnose("pm0", []string{"ov-r"}, []string{"lan0"})
	if err != nil || len(found) != 2 || !found[0].Certain || !strings.Contains(found[1].Fix, "-i ov-r") {
		t.Errorf("found %v, %v; want a certain finding for each of the two interfaces", found, err)
	}
}

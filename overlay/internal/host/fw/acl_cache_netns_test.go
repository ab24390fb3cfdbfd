//go:build integration && linux

package fw

import (
	"encoding/binary"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// arrives is passes with a short wait for a byte that is not expected.
func arrives(t *testing.T, from, to net.Conn, expected bool) bool {
	t.Helper()
	if expected {
		return passes(from, to, testwait.Deadline)
	}
	return passes(from, to, 50*time.Millisecond)
}

// trackedFlow is a UDP flow whose two ends send in each round.
type trackedFlow struct {
	name           string
	port           uint16
	outbound       bool
	client, server net.Conn
}

// rule returns the rule that denies only this flow.
func (f trackedFlow) rule() string {
	return fmt.Sprintf("%sdeny from any to any udp %d", map[bool]string{true: "outbound "}[f.outbound], f.port)
}

// exchange sends the number of a round in both directions. A denied datagram that arrives late is found in a later round.
func (f trackedFlow) exchange(round int, allowed func(round int) bool, serverFirst bool) error {
	ends := [][2]net.Conn{{f.client, f.server}, {f.server, f.client}}
	if serverFirst {
		slices.Reverse(ends)
	}
	for _, e := range ends {
		_, _ = e[0].Write(binary.BigEndian.AppendUint32(nil, uint32(round))) // the gateway's own socket reports a drop
		wait := time.Millisecond
		if allowed(round) {
			wait = testwait.Deadline
		}
		_ = e[1].SetReadDeadline(time.Now().Add(wait))
		b := make([]byte, 4)
		_, err := io.ReadFull(e[1], b)
		switch sent := int(binary.BigEndian.Uint32(b)); {
		case err != nil && allowed(round):
			return fmt.Errorf("the allowed datagram from %v is lost: %w", e[0].LocalAddr(), err)
		case err == nil && !allowed(sent):
			return fmt.Errorf("the denied datagram of round %d from %v has passed", sent, e[0].LocalAddr())
		}
	}
	return nil
}

// The promise of the ACL: right after Apply, no packet passes that the rules deny, whatever the history of its conntrack
// entry is. There are several times more changes than slots, and idle flows keep the labels of earlier generations.
func TestNoDeniedPacketPassesAfterAnyChangeOfTheRules(t *testing.T) {
	if isolated(t) {
		playChanges(t, 0)
	}
}

func TestNoDeniedPacketPassesOnAKernelWithoutLabels(t *testing.T) {
	if isolated(t) {
		playChanges(t, featureLabels)
	}
}

func playChanges(t *testing.T, missing features) {
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	random := rand.New(rand.NewPCG(seed, 0))
	lan, far := newWorld(t)
	gateway, phone := new(peer), newPeer(t, "wg0")
	sh(t, "ip addr add 10.66.0.1/24 dev wg0; echo 1 > /proc/sys/net/ipv4/conf/wg0/forwarding")
	phone.sh(t, "ip addr add 10.66.0.7/24 dev e0; ip route add default via 10.66.0.1")
	sh(t, `nft 'table ip early { chain c { type filter hook forward priority 0; ct state new counter; }; }'`)
	addresses := map[*peer]string{lan: "192.168.10.2", far: "192.168.20.2", phone: "10.66.0.7", gateway: "192.168.10.1"}
	names := map[*peer]string{lan: "LAN", far: "other site", phone: "phone", gateway: "gateway"}
	var flows []trackedFlow
	open := func(history string, begin func(trackedFlow)) {
		for _, ends := range [][2]*peer{
			{far, lan}, {lan, far}, {far, gateway}, {gateway, far}, {phone, lan}, {lan, phone}, {far, phone}, {phone, far}, {phone, gateway}, {gateway, phone},
		} {
			f := trackedFlow{name: fmt.Sprintf("%s to %s, %s", names[ends[0]], names[ends[1]], history), port: uint16(7000 + len(flows)), outbound: ends[1] == far}
			client, server := fmt.Sprint(addresses[ends[0]], ":", 1000+len(flows)), fmt.Sprint(addresses[ends[1]], ":", f.port)
			f.client, f.server = mustDialUDP(t, ends[0], client, server), mustDialUDP(t, ends[1], server, client)
			begin(f)
			flows = append(flows, f)
		}
	}
	send := func(f trackedFlow) {
		if err := f.exchange(0, func(int) bool { return true }, false); err != nil {
			t.Fatalf("%s: %v", f.name, err)
		}
	}
	open("older than the table", send)
	firewall := mustOpen(t, "pm0")
	firewall.missing = missing
	p := netip.MustParsePrefix
	d := Desired{Attached: []Attached{{Link: "wg0", MTU: 1400}}, OtherSites: []netip.Prefix{p("192.168.20.0/24")}}
	mustApply(t, firewall, d)
	open("older than the ACL", send)
	open("copied", func(f trackedFlow) {
		from, to := netip.MustParseAddrPort(f.client.LocalAddr().String()), netip.MustParseAddrPort(f.server.LocalAddr().String())
		if err := (hostnet.Conntrack{}).Add([]hostnet.Flow{{From: from, To: to, Timeout: time.Hour}}); err != nil {
			t.Fatal(err)
		}
	})
	sh(t, "echo 3600 > /proc/sys/net/netfilter/nf_conntrack_udp_timeout; echo 3600 > /proc/sys/net/netfilter/nf_conntrack_udp_timeout_stream")
	for _, f := range flows {
		send(f)
	}

	denied := []map[uint16]bool{nil} // for each round
	remote := []policy.Member{{Organisation: "uni", Prefixes: d.OtherSites}}
	for round := 1; round <= 4*generationSlots; round++ {
		denied = append(denied, make(map[uint16]bool))
		var lines []string
		for _, f := range flows {
			if random.IntN(2) == 0 {
				denied[round][f.port] = true
				lines = append(lines, f.rule())
			}
		}
		rules, err := policy.Parse("acl", strings.Join(lines, "\n"))
		if err != nil {
			t.Fatal(err)
		}
		d.Policy = policy.At(policy.Member{Organisation: "lab"}, rules, remote)
		mustApply(t, firewall, d)
		switch random.IntN(12) {
		case 0:
			sh(t, "nft flush ruleset")
			firewall.backoff = backoff{}
		case 1:
			sh(t, fmt.Sprintf("nft 'table ip qos { chain c { type filter hook forward priority 0; ct mark set %#x; }; }'", 1+random.IntN(255)))
		}
		for i, f := range flows {
			if random.IntN(1+i%3*generationSlots/2) > 0 { // the flow is idle
				continue
			}
			if err := f.exchange(round, func(sent int) bool { return !denied[sent][f.port] }, random.IntN(2) == 0); err != nil {
				t.Fatalf("round %d: %s: %v", round, f.name, err)
			}
		}
	}
}

// Without any NAT chain, the kernel does not translate the packets of an older entry, so the rules see the LAN's addresses.
func TestUntranslatedPacketDoesNotOpenADeniedFlow(t *testing.T) {
	if !isolated(t) {
		return
	}
	p := netip.MustParsePrefix
	lan, far := newWorld(t)
	far.sh(t, "ip route add 10.50.0.0/24 via 192.168.20.1")
	// Like a gateway, the other site drops a source that is not announced, and sends no ICMP error.
	far.sh(t, "nft 'table ip sources { chain c { type filter hook prerouting priority 0; ip saddr 192.168.10.0/24 drop; }; }'")
	firewall := mustOpen(t, "pm0")
	d := Desired{Map: meshtypes.PrefixMap{{LAN: p("192.168.10.0/24"), Mesh: p("10.50.0.0/24")}}}
	d.Policy = mustFilter(t, "deny from any to any tcp 1")
	mustApply(t, firewall, d)
	inbound := trackedFlow{
		client: mustDialUDP(t, far, "192.168.20.2:1000", "10.50.0.2:7000"), server: mustDialUDP(t, lan, "192.168.10.2:7000", "192.168.20.2:1000"),
	}
	outbound := trackedFlow{
		client: mustDialUDP(t, lan, "192.168.10.2:1001", "192.168.20.2:7001"), server: mustDialUDP(t, far, "192.168.20.2:7001", "10.50.0.2:1001"),
	}
	for _, f := range []trackedFlow{inbound, outbound} {
		if err := f.exchange(0, func(int) bool { return true }, false); err != nil {
			t.Fatal(err)
		}
	}
	const denyTheHost = "deny from any to 10.50.0.2\noutbound deny from 10.50.0.2 to any"
	remote := []policy.Member{{Organisation: "uni", Prefixes: []netip.Prefix{p("192.168.20.0/24")}}}
	assertDenied := func(when string) {
		for _, f := range []trackedFlow{inbound, outbound} {
			if arrives(t, f.client, f.server, false) {
				t.Errorf("%s, the denied flow from %v passes", when, f.client.LocalAddr())
			}
		}
	}
	for name, removeNAT := range map[string]func(){
		"a withdrawal": func() { mustApply(t, firewall, Desired{Policy: d.Policy}) },
		"a flush":      func() { sh(t, "nft flush ruleset") },
	} {
		// Each case has rules of its own, so that it inherits no cached verdict.
		rules, err := policy.Parse("acl", fmt.Sprintf("deny from any to any tcp %d\n%s", len(name), denyTheHost))
		if err != nil {
			t.Fatal(err)
		}
		d.Policy = policy.At(policy.Member{Organisation: "lab"}, rules, remote)
		mustApply(t, firewall, d)
		assertDenied("before " + name)
		removeNAT()
		arrives(t, inbound.server, inbound.client, false)
		arrives(t, outbound.client, outbound.server, false)
		mustApply(t, firewall, d)
		assertDenied("after " + name)
	}
}

func TestAllowedFlowMeetsTheRulesOncePerGeneration(t *testing.T) {
	if !isolated(t) {
		return
	}
	lan, far := newWorld(t)
	seen := &observer{hits: make(map[int]uint64)}
	f := mustOpen(t, "pm0")
	client := mustDialUDP(t, far, "192.168.20.2:700", "192.168.10.2:53")
	server := mustDialUDP(t, lan, "192.168.10.2:53", "192.168.20.2:700")
	for port := range 2 {
		d := Desired{Policy: mustFilter(t, fmt.Sprintf("allow from any to any udp 53\ndeny from any to any udp %d", 1+port))}
		d.Policy.Observer = seen
		mustApply(t, f, d)
		sh(t, "nft insert rule inet planetmesh-pm0 judged-allow meta l4proto udp counter comment '\"planetmesh test\"'")
		for range 10 {
			if !passes(client, server, testwait.Deadline) || !passes(server, client, testwait.Deadline) {
				t.Fatal("the flow does not pass")
			}
		}
		if rules := sh(t, "nft list chain inet planetmesh-pm0 judged-allow"); !strings.Contains(rules, "packets 1 ") {
			t.Errorf("generation %d: want one packet that has met the rules:\n%s", port, rules)
		}
		if err := f.CountHits(); err != nil || seen.hits[1] != 1 {
			t.Errorf("generation %d: the connection has %d hits, want 1: %v", port, seen.hits[1], err)
		}
	}
}

// A traffic shaper stores its class in the conntrack mark, without a mask.
func TestForeignMarkDoesNotTurnAConnectionWithoutSYNIntoAnOutboundConnection(t *testing.T) {
	if !isolated(t) {
		return
	}
	lan, far := newWorld(t)
	client, server := mustDial(t, far, lan, "192.168.20.2:40000", "192.168.10.2:22")
	f := mustOpen(t, "pm0")
	mustApply(t, f, Desired{})
	sh(t, "nft 'table ip qos { chain c { type filter hook postrouting priority 0; ct mark set 0x10; }; }'")
	if !passes(server, client, testwait.Deadline) || !passes(client, server, testwait.Deadline) {
		t.Fatal("the connection fails without an ACL")
	}
	mustApply(t, f, Desired{Policy: mustFilter(t, "deny from any to any")})
	if passes(client, server, 100*time.Millisecond) || passes(server, client, 100*time.Millisecond) {
		t.Error("the denied connection goes on")
	}
}

func TestPendingPolicyKeepsEstablishedFlowsUnderThePreviousRules(t *testing.T) {
	if !isolated(t) {
		return
	}
	lan, far := newWorld(t)
	f := mustOpen(t, "pm0")
	mustApply(t, f, Desired{})
	allowedClient, allowedServer := mustDial(t, far, lan, "192.168.20.2:40000", "192.168.10.2:22")
	deniedClient, deniedServer := mustDial(t, far, lan, "192.168.20.2:40001", "192.168.10.2:23")
	pending := mustFilter(t, "deny from any to any tcp 23")
	pending.Rules = append([]policy.Rule{{NewOnly: true}}, pending.Rules...)
	mustApply(t, f, Desired{Policy: pending})
	if !passes(allowedServer, allowedClient, testwait.Deadline) || !passes(allowedClient, allowedServer, testwait.Deadline) {
		t.Error("an established connection stops")
	}
	if passes(deniedServer, deniedClient, 100*time.Millisecond) || passes(deniedClient, deniedServer, 100*time.Millisecond) {
		t.Error("a connection that the previous rules deny goes on")
	}
	if _, _, err := connect(t, far, lan, "192.168.10.2:24"); err == nil {
		t.Error("a new connection passes")
	}
}

func TestFlowThatAHelperExpectsFollowsItsParent(t *testing.T) {
	if isolated(t) {
		playTransfers(t, 0)
	}
}

func TestFlowThatAHelperExpectsFollowsItsParentOnAKernelWithoutLabels(t *testing.T) {
	if isolated(t) {
		playTransfers(t, featureLabels)
	}
}

// The server of TFTP answers from another port, so a transfer has the opposite direction of its parent.
func playTransfers(t *testing.T, missing features) {
	lan, far := newWorld(t)
	phone := newPeer(t, "wg0")
	sh(t, "ip addr add 10.66.0.1/24 dev wg0; echo 1 > /proc/sys/net/ipv4/conf/wg0/forwarding")
	phone.sh(t, "ip addr add 10.66.0.7/24 dev e0; ip route add default via 10.66.0.1")
	sh(t, `nft 'table ip helper { ct helper tftp { type "tftp" protocol udp; };
		chain c { type filter hook prerouting priority 0; udp dport 69 ct helper set "tftp"; }; }'`)
	addresses := map[*peer]string{lan: "192.168.10.2", far: "192.168.20.2", phone: "10.66.0.7"}
	port := 5000
	// request sends a read request, and returns the two ends of the transfer.
	request := func(from, to *peer) (server, client net.Conn) {
		port++
		local, service := fmt.Sprint(addresses[from], ":", port), addresses[to]+":69"
		listener, first := mustDialUDP(t, to, service, local), mustDialUDP(t, from, local, service)
		_, _ = first.Write([]byte("\x00\x01file\x00octet\x00"))
		_ = listener.SetReadDeadline(time.Now().Add(testwait.Deadline))
		if _, err := listener.Read(make([]byte, 100)); err != nil {
			t.Fatal(err)
		}
		_, _ = listener.Close(), first.Close()
		remote := fmt.Sprint(addresses[to], ":", port)
		return mustDialUDP(t, to, remote, local), mustDialUDP(t, from, local, remote)
	}
	type transfer struct{ server, client net.Conn }
	var running []transfer
	begin := func() {
		for _, ends := range [][2]*peer{{lan, far}, {far, lan}, {phone, lan}, {lan, phone}, {phone, far}, {far, phone}} {
			server, client := request(ends[0], ends[1])
			if !arrives(t, server, client, true) {
				t.Fatalf("the transfer from %v does not begin", server.LocalAddr())
			}
			running = append(running, transfer{server, client})
		}
	}
	check := func(when string, allowed bool) {
		for _, r := range running {
			if arrives(t, r.server, r.client, allowed) != allowed || arrives(t, r.client, r.server, allowed) != allowed {
				t.Fatalf("%s: the transfer from %v to %v passes: %v", when, r.server.LocalAddr(), r.client.LocalAddr(), !allowed)
			}
		}
	}
	follow := func(verdict hostnet.Verdict) {
		judge := func(parent hostnet.Connection) hostnet.Verdict {
			if parent.ToPort != 69 {
				t.Errorf("%+v is no parent", parent)
			}
			return verdict
		}
		if err := (hostnet.Conntrack{}).FollowParents(judge); err != nil {
			t.Fatal(err)
		}
	}

	begin() // these entries have no room for labels
	f := mustOpen(t, "pm0")
	f.missing = missing
	d := Desired{Attached: []Attached{{Link: "wg0", MTU: 1400}}, OtherSites: []netip.Prefix{netip.MustParsePrefix("192.168.20.0/24")}}
	d.Policy = mustFilter(t, "allow from any to any udp 69\ndeny from any to any")
	mustApply(t, f, d)
	begin()
	expires := func(c hostnet.Connection) bool { return c.ToPort == 69 && c.To.String() == addresses[lan] }
	if n, err := hostnet.Forget(d.OtherSites, expires); n == 0 || err != nil {
		t.Fatalf("%d parents have left the table: %v", n, err)
	}
	pendingServer, pendingClient := request(lan, far)
	follow(hostnet.Allowed)
	check("the parent is allowed", true)

	d.Policy = mustFilter(t, "deny from any to any")
	mustApply(t, f, d)
	check("the new rules cache a verdict", true)
	follow(hostnet.Denied)
	check("the parent is denied", false)
	if arrives(t, pendingServer, pendingClient, false) {
		t.Error("the expectation of a denied parent admits a flow")
	}
	follow(hostnet.Unfiltered)
	check("the gateway of another mesh has changed its rules", false)
	follow(hostnet.Allowed)
	check("the parent is allowed again", true)

	if missing == 0 {
		running = running[len(running)/2:] // the entries with labels
		follow(hostnet.Denied)
		sh(t, "nft 'table ip qos { chain c { type filter hook prerouting priority -160; ct mark set 0x10; }; }'")
		check("another program overwrites the mark", false)
	}
}

func TestICMPErrorPassesWithItsFlow(t *testing.T) {
	if !isolated(t) {
		return
	}
	lan, far := newWorld(t)
	mustApply(t, mustOpen(t, "pm0"), Desired{Policy: mustFilter(t, "allow from any to any udp 53\ndeny from any to any")})
	for _, c := range []net.Conn{mustDialUDP(t, far, "192.168.20.2:700", "192.168.10.2:53"), mustDialUDP(t, lan, "192.168.10.2:700", "192.168.20.2:54")} {
		_, _ = c.Write([]byte{1})
		_ = c.SetReadDeadline(time.Now().Add(testwait.Deadline))
		if _, err := c.Read(make([]byte, 1)); err == nil || !strings.Contains(err.Error(), "refused") {
			t.Errorf("%v does not learn that the port is closed: %v", c.LocalAddr(), err)
		}
	}
}

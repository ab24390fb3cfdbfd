//go:build integration && linux

package fw

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os/exec"
	"strings"
	"testing"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
)

// Some kernels lack flowtables, so in these tests a named counter stands for "flow add". The counter also shows which
// packets have reached the statement. The tests of meshlab with the tag kernel use real flowtables.
const flowAdd = "counter name offloaded"

// loadOffloadRules replaces the foreign table. chains has the rules of the base chain, and then those of the chains c1, c2...
func loadOffloadRules(chains ...string) (text string, err error) {
	text = `table inet fw4; delete table inet fw4; table inet fw4 {
		counter offloaded {}
		set tunnels { type ifname; elements = { "pm0", "wg0" }; }
		set lans { type ifname; elements = { "lan0", "lan1" }; }
		set seen { type ifname; flags dynamic; elements = { "lan1" }; }
		chain forward { type filter hook forward priority filter;` + "\n" + chains[0] + "\n}\n"
	for i, rules := range chains[1:] {
		text += fmt.Sprintf("chain c%d {\n%s\n}\n", i+1, rules)
	}
	text += "}\n"
	nft := exec.Command("nft", "-f", "-")
	nft.Stdin = strings.NewReader(text)
	if out, err := nft.CombinedOutput(); err != nil {
		return text, fmt.Errorf("%w: %s", err, out)
	}
	return text, nil
}

// mayOffload reports whether the search finds a rule with flowAdd for the tunnel pm0.
func mayOffload(t *testing.T) (found bool) {
	t.Helper()
	err := inspectRuleset(func(rs *ruleset, chains []*nftables.Chain) {
		for _, c := range chains {
			for _, r := range rs.rulesOf(c) {
				for i, e := range r.Exprs {
					if _, isCounter := e.(*expr.Objref); isCounter {
						r.Exprs[i] = &expr.FlowOffload{Name: "ft"}
					}
				}
			}
		}
		rules, _ := (&Firewall{link: "pm0"}).readForeignRules(rs, chains)
		found = rules.offloading([]string{"pm0"}) != nil
		if len(rs.errs) > 0 {
			t.Error(rs.errs)
		}
	})
	if err != nil {
		t.Fatal(err)
	}
	return found
}

func TestOffloadingIsReportedUnlessTheRulesExcludeTheTunnel(t *testing.T) {
	if !isolated(t) {
		return
	}
	newWorld(t)
	for _, tt := range []struct {
		forward, c1 string
		want        bool
	}{
		{"meta l4proto { tcp, udp } FLOW", "", true},
		{"iifname != pm0 FLOW", "", true},
		{"FLOW iifname != pm0 oifname != pm0", "", true},
		{`iifname "pm*" oifname != pm0 FLOW`, "", true},
		{"ct state vmap { established : jump c1, invalid : drop }", "FLOW", true},
		{"iifname vmap { lan0 : goto c1 }", "FLOW", true},
		{"iifname @tunnels tcp dport 22 accept; oifname @tunnels accept; FLOW", "", true},
		{"jump c1; FLOW", "iifname @tunnels return; oifname @tunnels return", true},
		{"iifname @seen oifname @seen FLOW", "", true},
		{"iif { 1-1000 } oifname lan0 FLOW", "", true},

		{"iifname != pm0 oifname != pm0 FLOW", "", false},
		{`iifname != "pm*" oifname != "pm*" FLOW`, "", false},
		{"iifname != { pm0, wg0 } oifname != { pm0, wg0 } FLOW", "", false},
		{`iifname != { "pm*", wg0 } oifname != { "pm*", wg0 } FLOW`, "", false},
		{"iifname != @tunnels oifname != @tunnels FLOW", "", false},
		{"iifname @lans oifname @lans FLOW", "", false},
		{"iif lan0 oif lo FLOW", "", false},
		{"iifname @tunnels counter accept; oifname @tunnels accept; FLOW", "", false},
		{"jump c1", "iifname @tunnels return; oifname @tunnels return; FLOW", false},
		{"jump c1; FLOW", "iifname @tunnels accept; oifname @tunnels accept", false},
		{"iifname vmap { lan0 : jump c1 }", "oifname != pm0 FLOW", false},
		{"accept", "FLOW", false},
	} {
		text, err := loadOffloadRules(strings.ReplaceAll(tt.forward, "FLOW", flowAdd), strings.ReplaceAll(tt.c1, "FLOW", flowAdd))
		if err != nil {
			t.Fatalf("%s%v", text, err)
		}
		if got := mayOffload(t); got != tt.want {
			t.Errorf("forward { %s } c1 { %s }: may offload = %v, want %v", tt.forward, tt.c1, got, tt.want)
		}
	}
}

// The promise: if a packet of the tunnel reaches a statement that offloads, the search has reported that before the packet.
func TestNoPacketOfTheTunnelIsOffloadedWithoutAReport(t *testing.T) {
	if !isolated(t) {
		return
	}
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	random := rand.New(rand.NewPCG(seed, 0))
	lan, far := newWorld(t)
	reachable(t, lan, far, 4) // resolves the neighbours
	reachable(t, lan, far, 6)
	offloaded, unreported := 0, 0
	for round := range 200 {
		text, err := loadOffloadRules(randomOffloadChain(random, 1), randomOffloadChain(random, 2), randomOffloadChain(random, 3), flowAdd)
		if err != nil {
			t.Fatalf("%s%v", text, err)
		}
		reported := mayOffload(t)
		exchangeDatagrams(t, lan, far, 10000+round)
		reached := !strings.Contains(sh(t, "nft list counter inet fw4 offloaded"), "packets 0 ")
		if reached && !reported {
			t.Fatalf("a packet of the tunnel has reached the counter, and the search has found nothing:\n%s", text)
		}
		if reached {
			offloaded++
		}
		if !reported {
			unreported++
		}
	}
	t.Logf("%d rulesets have offloaded a packet, and %d had no report", offloaded, unreported)
	if offloaded == 0 || unreported == 0 {
		t.Error("the rulesets lack one of the two cases")
	}
}

// randomOffloadChain returns up to four rules, which may jump to the chains from the number next up to c3.
func randomOffloadChain(random *rand.Rand, next int) string {
	pick := func(words ...string) string { return words[random.IntN(len(words))] }
	verdict := func() string {
		chain := fmt.Sprintf("c%d", next+random.IntN(4-next))
		return pick("accept", "drop", "return", "continue", "jump "+chain, "goto "+chain)
	}
	match := func() string {
		side, not := pick("iif", "oif"), pick("", "!= ")
		return pick(
			side+"name "+not+pick("pm0", "lan0", `"pm*"`, `"lan*"`, "@tunnels", "@lans", "@seen", "{ pm0, wg0 }", `{ "pm*", wg0 }`),
			side+" "+not+pick("pm0", "lan0", "{ pm0, lo }", "{ 1-1000 }"),
			pick("ct state new", "ct state established", "ct status confirmed", "meta nfproto ipv6", "meta l4proto udp", "meta length > 1",
				"iifname . oifname { lan0 . pm0 }", "limit rate over 1000/second", "counter", "add @seen { iifname }"))
	}
	var rules []string
	for range 1 + random.IntN(4) {
		var words []string
		for range random.IntN(3) {
			words = append(words, match())
		}
		verdictMap := pick("iifname vmap { pm0 : %s, lan0 : %s }", "oifname vmap { lan0 : %s, * : %s }",
			"ct state vmap { new : %s, established : %s }")
		ending := pick(verdict(), verdict(), flowAdd+" "+match(), fmt.Sprintf(verdictMap, verdict(), verdict()))
		rules = append(rules, strings.Join(append(words, ending), " "))
	}
	return strings.Join(rules, "\n")
}

// exchangeDatagrams sends datagrams of one UDP flow for each address family, in both directions. A veth pair forwards a
// datagram before the call that sends it returns, so the function need not wait.
func exchangeDatagrams(t *testing.T, lan, far *peer, port int) {
	t.Helper()
	for _, addresses := range [][2]string{{"192.168.10.2", "192.168.20.2"}, {"fd10::2", "fd20::2"}} {
		var sockets [2]*net.UDPConn
		for i, p := range []*peer{lan, far} {
			err := p.do(func() (err error) {
				sockets[i], err = net.ListenUDP("udp", &net.UDPAddr{IP: net.ParseIP(addresses[i]), Port: port})
				return err
			})
			if err != nil {
				t.Fatal(err)
			}
		}
		for i := range 4 {
			from, to := sockets[(port+i)%2], sockets[(port+i+1)%2]
			if _, err := from.WriteTo([]byte("x"), to.LocalAddr()); err != nil {
				t.Fatal(err)
			}
		}
		if err := errors.Join(sockets[0].Close(), sockets[1].Close()); err != nil {
			t.Fatal(err)
		}
	}
}

//go:build integration && linux

package fw

import "testing"

func TestMarksThatRulesSetAreKnown(t *testing.T) {
	if !isolated(t) {
		return
	}
	must := func(rules string, want uint32) {
		t.Helper()
		sh(t, rules)
		if got, err := Marks("pm0"); err != nil || got != want {
			t.Errorf("%s: %#x, %v, want %#x", rules, got, err, want)
		}
	}
	must("true", 0)
	for _, kind := range []string{"nft", "legacy"} { // each adds to what was there
		mangle := "iptables-" + kind + " -t mangle "
		must(mangle+"-A PREROUTING -m mark --mark 7 -j ACCEPT", 0)
		must(mangle+"-A PREROUTING -j MARK --set-mark 1", 1)
		must("ip6tables-"+kind+" -t mangle "+"-A OUTPUT -j MARK --or-mark 0x4000", 0x4001)
		must(mangle+"-A PREROUTING -j CONNMARK --set-mark 2; "+mangle+"-A PREROUTING -j CONNMARK --restore-mark", 0x4003)
		must(mangle+"-N wan; "+mangle+"-A wan -j MARK --set-xmark 0x100/0x3f00", 0x4103)
		sh(t, "iptables-"+kind+" -t mangle -F; ip6tables-"+kind+" -t mangle -F")
	}
	must("nft add table inet n; nft add chain inet n c; nft add rule inet n c meta mark set ct mark", 0)
	must("nft add rule inet n c meta mark set 0x51", 0x51)
	must("nft add rule inet n c ct mark set mark and 0xff or 0x80", 0xd1)
	must("nft 'add rule inet n c meta mark set numgen inc mod 2 map { 0 : 1, 1 : 2 }'", anyMark)
}

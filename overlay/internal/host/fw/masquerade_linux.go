package fw

import (
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
)

// snatChains masquerade the connections that come out of a tunnel and go to Desired.Masquerade or to the internet. The ACL
// has seen their real source by then.
//
// Attached peers see the real sources, also if they are attached to another gateway of the site. That gateway sees the
// real sources too, because the packets of its own connections come through this gateway while it restarts.
//
// The postrouting hook knows the incoming interface since Linux 5.5 (commit 28f8bfd1ac94).
func snatChains(link string, d Desired) []chainRules {
	if len(d.Masquerade)+len(d.Exit.Uplinks) == 0 {
		return nil
	}
	base := chainRules{chain: &nftables.Chain{
		Name:     "tunnel-source",
		Type:     nftables.ChainTypeNAT,
		Hooknum:  nftables.ChainHookPostrouting,
		Priority: new(nftables.ChainPriority(beforeSourceNAT + 1)),
	}}
	hide := chainRules{chain: &nftables.Chain{Name: "hide-source"}}
	base.rules = onEach(d.meshTunnels(link), matchInput, jumpTo(hide.chain.Name))
	hide.rules = onEach(d.tunnels(link), matchOutput, withVerdict(expr.VerdictReturn))
	for _, p := range slices.Concat(d.AttachedElsewhere, d.Gateways) {
		hide.rules = append(hide.rules, slices.Concat(matchAddress(p, destination), withVerdict(expr.VerdictReturn)))
	}
	for _, p := range d.Masquerade {
		hide.rules = append(hide.rules, append(matchAddress(p, destination), &expr.Counter{}, &expr.Masq{}))
	}
	for _, p := range d.Prefixes { // a LAN may be on the uplink, and its hosts are not the internet
		hide.rules = append(hide.rules, slices.Concat(matchAddress(p, destination), withVerdict(expr.VerdictReturn)))
	}
	for _, uplink := range d.Exit.Uplinks {
		hide.rules = append(hide.rules, append(matchOutput(uplink), &expr.Counter{}, &expr.Masq{}))
	}
	return []chainRules{base, hide}
}

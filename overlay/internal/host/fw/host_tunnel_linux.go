package fw

import (
	"slices"

	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// meshAttached returns the attached interfaces without the host tunnels.
func (d Desired) meshAttached() []Attached {
	return slices.DeleteFunc(slices.Clone(d.Attached), func(a Attached) bool { return a.Host.Enabled })
}

// meshTunnels is tunnels without the host tunnels.
func (d Desired) meshTunnels(link string) []string {
	return Desired{Attached: d.meshAttached()}.tunnels(link)
}

// joinedTunnels is tunnels without the isolated host tunnels, behind which no prefix belongs to the mesh.
func (d Desired) joinedTunnels(link string) []string {
	joined := slices.DeleteFunc(slices.Clone(d.Attached), func(a Attached) bool { return a.Host.Isolated })
	return Desired{Attached: joined}.tunnels(link)
}

// hostTunnelRules returns the rules of the forward chain for the host tunnels. An isolated tunnel exchanges no packet with
// the overlay.
//
// If the host forwards an address family only because this gateway has enabled forwarding, a host tunnel must gain
// nothing but the mesh from that. So in such a family, an isolated tunnel forwards nothing. Any other host tunnel reaches
// only what chain "attached" allows, and its peers do not reach each other.
func hostTunnelRules(link string, d Desired) (rules [][]expr.Any) {
	add := func(parts ...[]expr.Any) { rules = append(rules, slices.Concat(parts...)) }
	for _, a := range d.Attached {
		if !a.Host.Enabled {
			continue
		}
		from := matchInput(a.Link)
		to := matchOutput(a.Link)
		if a.Host.Isolated {
			add(from, matchOutput(link), jumpTo(rejectChain))
			add(matchInput(link), to, countAndDrop())
		}
		restrict := func(family []expr.Any) {
			if a.Host.Isolated {
				add(from, family, countAndDrop())
				add(to, family, countAndDrop())
			} else {
				add(from, to, family, countAndDrop())
				add(from, family, jumpTo("attached"))
			}
		}
		if !a.Host.Forwards4 {
			restrict(matchFamily(unix.NFPROTO_IPV4))
		}
		if !a.Host.Forwards6 {
			restrict(matchFamily(unix.NFPROTO_IPV6))
		}
	}
	return rules
}

// meshOnlyRules returns the rules of the forward chain for Desired.MeshOnly4 and MeshOnly6. Only this gateway has enabled
// forwarding on these interfaces, so their packets reach only what chain "attached" allows: the mesh and its prefixes.
func meshOnlyRules(d Desired) (rules [][]expr.Any) {
	restrict := func(links []string, family byte) {
		for _, link := range links {
			// With br_netfilter, the packets between the ports of a bridge pass this hook without being routed.
			// The rule therefore matches only the packets that leave through another interface.
			leaves := compareMeta(expr.MetaKeyOIFNAME, expr.CmpOpNeq, append([]byte(link), 0))
			rules = append(rules, slices.Concat(matchInput(link), leaves, matchFamily(family), jumpTo("attached")))
		}
	}
	restrict(d.MeshOnly4, unix.NFPROTO_IPV4)
	restrict(d.MeshOnly6, unix.NFPROTO_IPV6)
	return rules
}

// tunnels returns the overlay interface, followed by the attached interfaces.
func (d Desired) tunnels(link string) []string {
	links := []string{link}
	for _, a := range d.Attached {
		links = append(links, a.Link)
	}
	return links
}

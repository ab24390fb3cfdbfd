package isolation

import (
	"cmp"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"
)

// Pod is a tenant's pod on this node.
type Pod struct {
	Namespace string       `json:"namespace"`
	Port      string       `json:"port"` // the node's end of its veth pair
	MAC       string       `json:"mac"`
	Addresses []netip.Addr `json:"addresses"`
}

// Members are addresses of pods, by namespace.
type Members map[string][]netip.Addr

// membersOf returns the addresses of pods, sorted.
func membersOf(pods []Pod) Members {
	m := Members{}
	for _, p := range pods {
		m[p.Namespace] = append(m[p.Namespace], p.Addresses...)
		slices.SortFunc(m[p.Namespace], netip.Addr.Compare)
	}
	return m
}

// notPublic are the IPv4 ranges that are not globally reachable (RFC 6890), multicast and the reserved range. Cloud
// metadata services are in 169.254.0.0/16 and 100.64.0.0/10.
var notPublic = []string{
	"0.0.0.0/8", "10.0.0.0/8", "100.64.0.0/10", "127.0.0.0/8", "169.254.0.0/16", "172.16.0.0/12", "192.0.0.0/24", "192.168.0.0/16",
	"198.18.0.0/15", "224.0.0.0/3",
}

// ruleset is the input of nft -f under construction. It has no named set: see podnet's table.
type ruleset struct{ strings.Builder }

// table empties a table, and keeps its chains: removing a base chain drops the packets that wait in any NFQUEUE of the
// node (nf_queue_nf_hook_drop in net/netfilter/core.c).
func (r *ruleset) table(family string, chains func()) {
	fmt.Fprintf(r, "table %[1]s %[2]s\nflush table %[1]s %[2]s\ntable %[1]s %[2]s {\n", family, tableName)
	chains()
	r.WriteString("}\n")
}

func (r *ruleset) chain(name string, rules ...string) {
	fmt.Fprintf(r, "\tchain %s {\n", name)
	for _, rule := range rules {
		if rule != "" {
			fmt.Fprintf(r, "\t\t%s\n", rule)
		}
	}
	r.WriteString("\t}\n")
}

// rule puts each list into format as an anonymous set. With an empty list nothing could match, and there is no rule.
func rule(format string, lists ...[]string) string {
	var sets []any
	for _, list := range lists {
		if len(list) == 0 {
			return ""
		}
		sets = append(sets, "{ "+strings.Join(slices.Compact(slices.Sorted(slices.Values(list))), ", ")+" }")
	}
	return fmt.Sprintf(format, sets...)
}

// family is "ip" or "ip6", as nft calls them.
func family(a netip.Addr) string {
	if a.Is4() {
		return "ip"
	}
	return "ip6"
}

func addresses(of string, all []netip.Addr) (list []string) {
	for _, a := range all {
		if family(a) == of {
			list = append(list, a.String())
		}
	}
	return list
}

func prefixes(of string, all []netip.Prefix) (list []string) {
	for _, p := range all {
		if family(p.Addr()) == of {
			list = append(list, p.Masked().String())
		}
	}
	return list
}

// linkLocal is the address that the pod's kernel derives from its MAC address (RFC 4291, appendix A). It is the source
// of the pod's neighbour unreachability detection.
func (p Pod) linkLocal() []netip.Addr {
	m, err := net.ParseMAC(p.MAC)
	if err != nil || len(addresses("ip6", p.Addresses)) == 0 {
		return nil
	}
	return []netip.Addr{netip.AddrFrom16([16]byte{0: 0xfe, 1: 0x80, 8: m[0] ^ 2, m[1], m[2], 0xff, 0xfe, m[3], m[4], m[5]})}
}

// render returns both tables for the pods of this node. remote are the pods of other nodes, and links the prefixes of this
// node's interfaces.
func render(c Config, pods []Pod, remote Members, links []netip.Prefix) string {
	pods = slices.SortedFunc(slices.Values(pods), func(a, b Pod) int { return cmp.Compare(a.Port, b.Port) })
	var r ruleset
	r.table("bridge", func() { r.sources(pods) })
	r.table("inet", func() { r.destinations(c, pods, remote, links) })
	return r.String()
}

// sources binds each bridge port to its pod's addresses. Pods have CAP_NET_RAW by default, and all pods of a node are on
// one bridge. The chain comes before br_netfilter, which has priority 0.
func (r *ruleset) sources(pods []Pod) {
	var ports, macs, advertisements []string
	sources := map[string][]string{}
	for _, p := range pods {
		port := fmt.Sprintf("%q", p.Port)
		ports, macs = append(ports, port), append(macs, port+" . "+p.MAC)
		for _, a := range slices.Concat(p.Addresses, p.linkLocal()) {
			sources[family(a)] = append(sources[family(a)], port+" . "+a.String())
			if a.Is6() { // the target address follows 8 bytes of header (RFC 4861, 4.4)
				advertisements = append(advertisements, fmt.Sprintf("iifname %s @th,64,128 0x%x accept", port, a.AsSlice()))
			}
		}
	}
	r.chain("advertisement", append(advertisements, "counter drop")...)
	r.chain("ipv6", "icmpv6 type { nd-router-advert, nd-redirect } counter drop", "icmpv6 type nd-neighbor-advert goto advertisement", "accept")
	r.chain("source",
		rule("iifname . ether saddr != %s counter drop", macs),
		"ether type != { ip, arp, ip6 } counter drop", // br_netfilter would not see a packet in a VLAN tag
		rule("iifname . ip saddr %s accept", sources["ip"]),
		rule("iifname . arp saddr ip %s iifname . arp saddr ether %s accept", sources["ip"], macs),
		rule("iifname . ip6 saddr %s goto ipv6", sources["ip6"]),
		"counter drop")
	r.chain("prerouting", "type filter hook prerouting priority -300; policy accept;", rule("iifname %s goto source", ports))
}

// destinations filters what the pods send, after kube-proxy's DNAT: a Service leads to no pod that the tenant could not
// reach directly.
func (r *ruleset) destinations(c Config, pods []Pod, remote Members, links []netip.Prefix) {
	// kubeadm gives the first address of the range to the API and the tenth to DNS (GetAPIServerVirtualIP, GetDNSIP).
	api := c.Services[0].Addr().Next()
	dns := api
	for range 9 {
		dns = dns.Next()
	}
	service := "ct status dnat ct original " + family(api) + " daddr "
	allowed := []string{
		"ct direction reply accept",
		"icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } ip6 hoplimit 255 accept",
		service + dns.String() + " meta l4proto udp ct original proto-dst 53 accept",
		service + dns.String() + " meta l4proto tcp ct original proto-dst 53 accept",
		service + api.String() + " meta l4proto tcp ct original proto-dst 443 accept",
	}
	var own []netip.Addr
	for _, p := range pods {
		own = slices.Concat(own, p.Addresses, p.linkLocal())
	}
	local := membersOf(pods)
	forward := []string{"type filter hook forward priority -10; policy accept;"}
	input := []string{"type filter hook input priority -10; policy accept;"}
	for _, f := range []string{"ip", "ip6"} {
		for _, namespace := range slices.Sorted(maps.Keys(local)) {
			allowed = append(allowed, rule(f+" saddr %s "+f+" daddr %s accept",
				addresses(f, local[namespace]), addresses(f, slices.Concat(local[namespace], remote[namespace]))))
		}
		allowed = append(allowed, rule(f+" daddr %s accept", prefixes(f, c.Allowed)))
		forward = append(forward, rule(f+" saddr %s goto outbound", addresses(f, own)))
		input = append(input, rule(f+" saddr %s goto node", addresses(f, own)))
	}
	outbound := []string{"jump allowed"}
	if c.Internet {
		inside := slices.Concat(c.Pods, c.Services, c.LANs, links)
		outbound = append(outbound,
			rule("ip daddr != %s accept", slices.Concat(notPublic, prefixes("ip", inside))),
			rule("ip6 daddr %s counter drop", prefixes("ip6", inside)),
			"ip6 daddr 2000::/3 accept") // global unicast
	}
	r.chain("allowed", allowed...)
	r.chain("outbound", append(outbound, "counter drop")...)
	r.chain("node", "jump allowed", "counter drop")
	r.chain("forward", forward...)
	r.chain("input", input...)
}

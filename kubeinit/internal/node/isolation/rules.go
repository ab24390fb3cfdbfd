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

// ruleset is the input of nft -f under construction. It uses only anonymous sets, as package podnet does: a named set from a
// new nft crashes the old nft in some images of kube-proxy.
type ruleset struct{ strings.Builder }

// table writes the commands that create a table, flush it, and fill it with what chains writes. The table is flushed and not
// deleted, because removing a base chain drops the packets that wait in any NFQUEUE of the node (nf_queue_nf_hook_drop in
// net/netfilter/core.c).
func (r *ruleset) table(family string, chains func()) {
	fmt.Fprintf(r, "table %[1]s %[2]s\nflush table %[1]s %[2]s\ntable %[1]s %[2]s {\n", family, tableName)
	chains()
	r.WriteString("}\n")
}

// chain writes a chain, and leaves out the rules that are empty strings.
func (r *ruleset) chain(name string, rules ...string) {
	fmt.Fprintf(r, "\tchain %s {\n", name)
	for _, rule := range rules {
		if rule != "" {
			fmt.Fprintf(r, "\t\t%s\n", rule)
		}
	}
	r.WriteString("\t}\n")
}

// rule formats a rule, with each list as an anonymous set. If a list is empty, the rule could match nothing, and the result is "".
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

// family returns nft's name for the family of an address: "ip" or "ip6".
func family(a netip.Addr) string {
	if a.Is4() {
		return "ip"
	}
	return "ip6"
}

// addresses returns the addresses of one family, "ip" or "ip6", as text.
func addresses(wantFamily string, all []netip.Addr) (list []string) {
	for _, a := range all {
		if family(a) == wantFamily {
			list = append(list, a.String())
		}
	}
	return list
}

// prefixes returns the prefixes of one family, "ip" or "ip6", as text without host bits.
func prefixes(wantFamily string, all []netip.Prefix) (list []string) {
	for _, p := range all {
		if family(p.Addr()) == wantFamily {
			list = append(list, p.Masked().String())
		}
	}
	return list
}

// linkLocal returns the link-local address that the pod's kernel derives from its MAC address (RFC 4291, appendix A), or nil
// for a pod without IPv6. The pod's neighbour unreachability detection uses that address as its source.
func (p Pod) linkLocal() []netip.Addr {
	m, err := net.ParseMAC(p.MAC)
	if err != nil || len(addresses("ip6", p.Addresses)) == 0 {
		return nil
	}
	// Modified EUI-64: fe80::/64, then the MAC address with its universal/local bit inverted and ff:fe in the middle.
	return []netip.Addr{netip.AddrFrom16([16]byte{0: 0xfe, 1: 0x80, 8: m[0] ^ 2, m[1], m[2], 0xff, 0xfe, m[3], m[4], m[5]})}
}

// render returns the input of nft -f for the tenants' pods on this node. The rules work in two stages. The bridge table
// ensures that a pod sends only from its own addresses. The inet table can therefore identify the tenant by the source
// address, and limits the destinations.
//
// remote are the pods of other nodes, and links the prefixes of this node's interfaces.
func render(c Config, pods []Pod, remote Members, links []netip.Prefix) string {
	pods = slices.SortedFunc(slices.Values(pods), func(a, b Pod) int { return cmp.Compare(a.Port, b.Port) })
	var r ruleset
	r.table("bridge", func() { r.sourceChains(pods) })
	r.table("inet", func() { r.destinationChains(c, pods, remote, links) })
	return r.String()
}

// sourceChains writes the chains of the bridge table, which prevent spoofing. Pods have CAP_NET_RAW by default, and all pods
// of a node are on one bridge. The chains therefore bind each bridge port to its pod's addresses:
//
//   - prerouting sends the frames of tenants' ports to source. It runs before br_netfilter, which has priority 0.
//   - source accepts only IPv4, ARP and IPv6 with the pod's own MAC and IP addresses.
//   - ipv6 drops router advertisements and redirects.
//   - advertisement accepts a neighbour advertisement only for an address of the pod.
func (r *ruleset) sourceChains(pods []Pod) {
	// In nft, "a . b" is a concatenation: the set element `"veth1" . 10.0.0.5` matches that address only on that port.
	var ports, macs, advertisements []string
	sources := map[string][]string{} // the permitted pairs of port and IP address, by family
	for _, p := range pods {
		port := fmt.Sprintf("%q", p.Port)
		ports = append(ports, port)
		macs = append(macs, port+" . "+p.MAC)
		for _, a := range slices.Concat(p.Addresses, p.linkLocal()) {
			sources[family(a)] = append(sources[family(a)], port+" . "+a.String())
			// @th,64,128 is the target address of a neighbour advertisement: 128 bits after 64 bits of header (RFC 4861, 4.4).
			if a.Is6() {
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

// destinationChains writes the chains of the inet table, which limit the destinations of tenants' pods. The chains run after
// kube-proxy's DNAT, so a Service leads to no pod that the tenant could not reach directly.
//
//   - forward sends the packets of tenants' pods to outbound, and input sends them to node.
//   - allowed accepts replies, neighbour discovery, the DNS and API Services, the pods of the same namespace, and c.Allowed.
//   - outbound accepts what allowed accepts and, with c.Internet, public addresses. It drops the rest.
//   - node accepts only what allowed accepts.
func (r *ruleset) destinationChains(c Config, pods []Pod, remote Members, links []netip.Prefix) {
	// kubeadm gives the first address of the range to the API and the tenth to DNS (GetAPIServerVirtualIP, GetDNSIP).
	api := c.Services[0].Addr().Next()
	dns := api
	for range 9 {
		dns = dns.Next()
	}
	// After DNAT, only conntrack still knows the address and the port of the Service that the pod has asked for.
	service := "ct status dnat ct original " + family(api) + " daddr "
	allowed := []string{
		"ct direction reply accept",
		"icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } ip6 hoplimit 255 accept",
		service + dns.String() + " meta l4proto udp ct original proto-dst 53 accept",
		service + dns.String() + " meta l4proto tcp ct original proto-dst 53 accept",
		service + api.String() + " meta l4proto tcp ct original proto-dst 443 accept",
	}
	var own []netip.Addr // the addresses of all tenants' pods on this node
	for _, p := range pods {
		own = slices.Concat(own, p.Addresses, p.linkLocal())
	}
	local := membersOf(pods)
	forward := []string{"type filter hook forward priority -10; policy accept;"}
	input := []string{"type filter hook input priority -10; policy accept;"}
	for _, f := range []string{"ip", "ip6"} {
		for _, namespace := range slices.Sorted(maps.Keys(local)) {
			onThisNode := addresses(f, local[namespace])
			onAllNodes := addresses(f, slices.Concat(local[namespace], remote[namespace]))
			allowed = append(allowed, rule(f+" saddr %s "+f+" daddr %s accept", onThisNode, onAllNodes))
		}
		allowed = append(allowed, rule(f+" daddr %s accept", prefixes(f, c.Allowed)))
		forward = append(forward, rule(f+" saddr %s goto outbound", addresses(f, own)))
		input = append(input, rule(f+" saddr %s goto node", addresses(f, own)))
	}
	outbound := []string{"jump allowed"}
	if c.Internet {
		// The cluster and the sites may use public addresses. Those addresses do not count as the Internet.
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

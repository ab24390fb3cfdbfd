// Package fw keeps one nftables table of our own for an overlay interface, and diagnoses foreign
// firewall rules that block the overlay.
//
// # Terms
//
//	overlay interface   the WireGuard interface to the other sites; a parameter "link" is usually its name
//	attached interface  a further tunnel of this gateway, with routers or VPN clients ("attached peers") behind it
//	tunnels             the overlay interface and the attached interfaces
//	host tunnel         an attached interface whose packets follow the host's own firewall and NAT, as well as the ACL
//	foreign             a rule, chain or table of another program
//	main table          our table with all chains, TableName; a flush of the ruleset deletes it
//	owned table         a table that belongs to a netlink socket, so that no other process can change or flush it
//	digest              a hash of a chain, which the comment of each of its rules in the main table contains
//	label               a bit of a conntrack entry ("ct label")
//	midstream           a TCP connection whose SYN conntrack has not seen, so that its initiator is unknown
//
// In the code, a rule is a []expr.Any, which slices.Concat joins from matches and a verdict. A [][]expr.Any is a list
// of rules.
//
// # The main table
//
// Firewall.Apply turns a Desired into chains (chains_linux.go), and changes the chains that differ (content_linux.go).
// It reads the ruleset of the kernel only after another process has changed it (snapshot_linux.go).
// Some of our rules depend on what foreign rules do with a packet. The files evaluate_*.go find
// that out by interpreting the foreign rules, without sending a packet.
//
// The table clamps the maximum segment size of TCP connections that are forwarded into and out of the
// overlay, because the hosts at both ends do not know that the path MTU is below that of their LAN. On
// request it also limits the destinations of packets out of the overlay. Its base chain "forward"
// is at the priority of mangle, and leads through chain "tcp-segments" to chain "clamp" for the rules with SYN:
//
//	oifname LINK, SYN            maximum segment size to that of the route
//	iifname LINK, SYN            the same; the kernel looks at the route back, too
//	iifname LINK, SYN, IPv4      ... and at most MTU - 40
//	iifname LINK, SYN, IPv6      ... and at most MTU - 60
//	iifname LINK                 jump to chain "inbound", if restricted
//	oifname LINK                 jump to chain "outbound", if restricted
//
// Every attached interface has rules of the same kind, with its own MTU in both directions, and a jump to chain
// "attached" instead of "inbound". A host tunnel has only the ACL and the rules of host_tunnel_linux.go.
//
// The rules with a fixed MSS apply where the return route leads elsewhere, as with several gateways at one site.
// The kernel never raises the MSS.
//
// Chain "inbound" returns for the allowed destinations and drops all other packets. Chain "attached" also allows
// the overlay and the other attached interfaces. An accept in our table would not override a drop in a foreign
// chain, because every base chain of a hook must accept a packet. Diagnose names such chains and the command that
// fixes them.
//
// Chain "outbound" returns for the sources that may enter the overlay. Chain "reject-source" rejects the rest
// (docs/routing.md#which-sources-enter-the-mesh).
//
// Where other programs do NAT on this host, the chains also return for packets whose original destination is
// allowed: packets for published ports of containers, and replies to masqueraded connections. The base chain
// "source" comes just before foreign SNAT, and the first chain that translates decides. Chain "source" translates
// the sources of this site to themselves when they enter the overlay, so that a general masquerade rule does not
// hide them. The sources of a foreign rule that names the overlay interface are exempt. Other sources that a
// foreign rule masquerades get an address that other sites and attached peers accept from this gateway.
//
// The chains "tunnel-source" and "hide-source" masquerade connections from the overlay or from an attached
// interface. An exit node has the chains "internet" and "from-uplink", and its clients have chain "exit-replies".
//
// Two more chains, "port-in" and "port-out", join the socket of the kernel's WireGuard with the port
// of the gateway (docs/decisions/0008-kernel-wireguard-behind-the-port.md).
//
// The chains "output" and "midstream" track connections for a later ACL. With a deny rule or an attached interface,
// the chains "arriving" and "leaving" replace them. acl_linux.go has the chains that choose the rules for a packet.
// The rules are in the chains that begin with "judged" or "public", once for requests and once for replies.
// Chain "parent-denied" drops the flows that a conntrack helper has expected for a denied connection.
//
// A second table, which no other process can delete, has a copy of the chains of the ACL and of "inbound", "outbound"
// and "attached" (docs/decisions/0010-acl-in-an-owned-table.md). It also has a copy of Egress and the kill switch.
//
// The chains that begin with "egress" keep the packets of the mesh off the uplinks, and chain "leak" counts the drops.
// Only these chains stay in the table between two runs, so their rules must not jump to other chains.
//
// The chains "dns-in", "dns-out" and "dns-unclaimed" share port 53 with other DNS servers. Chain "icmp-errors" serves a
// gateway without an announced address.
//
// The chains "map-in", "map-in-last", "map-out", "map-guard" and "map-transit" translate mapped LANs 1:1 (docs/routing.md).
//
// The chains "expiry-in" and "expiry-out" end a peer's access at a given time, also without this process.
//
// The chains that begin with "transit-" count forwarded packets while a test needs them (docs/dev/forwarding-test.md).
// Chain "input" only has a counter for that decision.
//
// Every packet of the host passes the base chains, so these chains only select packets, or begin with a rule that
// accepts the packets of other interfaces. TestRulesThatAPacketMeets has the numbers.
//
// The table has no named sets: old programs that list all sets, as in images of kube-proxy, crash on the sets of
// newer programs. A chain with one rule for each address serves as a set instead.
//
// A Tracer has a table of its own for a few seconds, in which it shows what netfilter does with some packets.
//
// Watch reports changes, and Repair restores the table. The first repairs are immediate. Later repairs back off, so
// that two programs do not keep overwriting each other.
//
// Everything happens in the network namespace of the calling thread.
package fw

package fw

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
)

// A gateway uses one UDP port, the "outer" port, for WireGuard and for its own protocols. The kernel's WireGuard cannot
// share the socket of this process, so it listens on an "inner" port. The rules of this file move WireGuard's packets
// between the two ports (docs/decisions/0008-kernel-wireguard-behind-the-port.md).

// The priorities of the chains that rewrite ports. Filters and conntrack see only the outer port: incoming packets
// are rewritten after the filters, and outgoing packets before conntrack. The priorities of conntrack are −200, and
// INT_MAX at the end of input (linux/netfilter_ipv4.h).
const (
	beforeConntrack = -310
	afterFilters    = 400
)

// joinPorts returns the chains that let the kernel's WireGuard share the port of the gateway. Chain "port-in" rewrites the
// destination port of WireGuard messages from p.Outer to p.Inner, and chain "port-out" rewrites the source port back.
//
// Two kinds of packet stay at p.Outer, where this process receives them: all packets from the senders in unjoined, and
// framed probes. A framed probe is a probe of the gateway that looks like a WireGuard message, and so tests whether a
// filter on the path drops WireGuard.
func joinPorts(p Ports, unjoined ...netip.AddrPort) []chainRules {
	in := chainRules{chain: baseChain("port-in", nftables.ChainHookInput, afterFilters)}
	for _, from := range unjoined {
		in.rules = append(in.rules, slices.Concat(matchAddress(netip.PrefixFrom(from.Addr(), from.Addr().BitLen()), source),
			matchUDPPort(sourcePort, from.Port()), withVerdict(expr.VerdictReturn)))
	}
	in.rules = append(in.rules,
		slices.Concat(matchUDPPort(destinationPort, p.Outer), matchFramedProbe(), withVerdict(expr.VerdictReturn)))
	wireGuard := slices.Concat(matchUDPPort(destinationPort, p.Outer), matchWireGuard())
	in.rules = append(in.rules, // a datagram may have no checksum
		slices.Concat(wireGuard, matchChecksum(expr.CmpOpEq), setPort(destinationPort, p.Inner, noChecksum)),
		slices.Concat(wireGuard, matchChecksum(expr.CmpOpNeq), setPort(destinationPort, p.Inner, udpChecksum)))
	out := chainRules{
		chain: baseChain("port-out", nftables.ChainHookOutput, beforeConntrack),
		rules: [][]expr.Any{slices.Concat(matchUDPPort(sourcePort, p.Inner), setPort(sourcePort, p.Outer, udpChecksum))},
	}
	return []chainRules{in, out}
}

// matchWireGuard matches message types 1 to 4, a byte followed by three zeros (WireGuard
// paper, section 5.4). Only framed probes begin like that too.
func matchWireGuard() []expr.Any {
	return []expr.Any{
		loadTransport(udpPayload+1, 3),
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{0, 0, 0}},
		loadTransport(udpPayload, 1),
		&expr.Cmp{Op: expr.CmpOpGte, Register: 1, Data: []byte{1}},
		&expr.Cmp{Op: expr.CmpOpLte, Register: 1, Data: []byte{4}},
	}
}

// matchFramedProbe matches a probe in the frame of a WireGuard message (docs/dev/protocol.md, section 3). After the 4 bytes
// of WireGuard's type, such a datagram has a probe of 128 bytes, which begins with its type and version, and then zeros.
func matchFramedProbe() []expr.Any {
	return slices.Concat(
		compareTransport(udpPayload+4, expr.CmpOpEq, []byte{0x80, 1}),
		compareTransport(udpPayload+132, expr.CmpOpEq, make([]byte, 12)),
	)
}

// CanSharePort checks that this host can rewrite ports and match the time, as the kernel's WireGuard needs. It installs a
// temporary table with such rules, and deletes that table again. It returns the same errors as Open.
func CanSharePort(link string) error {
	f := &Firewall{table: TableName(link) + "-try"}
	chains := joinPorts(Ports{Outer: 1, Inner: 1}) // a rule for a port that is unused here
	chains = append(chains, expiryChains(link, []Expiry{{At: time.Now()}}, *nftables.ChainPriorityRaw)...)
	err := f.replaceTable(chains, contentOf(Desired{}, chains))
	if err == nil {
		err = f.remove()
	}
	if err != nil && !errors.Is(err, errRulesetChanging) {
		return fmt.Errorf("firewall: %w", err)
	}
	return nil
}

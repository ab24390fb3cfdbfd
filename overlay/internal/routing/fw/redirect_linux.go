package fw

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/overlay/internal/support/cidr"
)

// tcpChecksum is the offset of the checksum in a TCP header (RFC 9293, section 3.1).
const tcpChecksum = 16

// RedirectUnclaimed delivers the UDP and TCP packets for a port that no socket takes to the listener with the same
// address. The port stays free for other programs. As with joinPorts, firewalls and conntrack see only that port. The
// rules are in an owned table, so they survive a flush, and end with stop or with this process.
func RedirectUnclaimed(link string, port uint16, listeners []netip.AddrPort) (stop func() error, err error) {
	name := fmt.Sprintf("%s/port%d", TableName(link), port)
	t, err := kernel{}.openOwned(nftables.TableFamilyINet, name)
	if err == nil {
		if err = t.replace(redirectChains(port, listeners)); err == nil {
			return t.close, nil
		}
		err = errors.Join(err, t.close())
	}
	return nil, fmt.Errorf("set table inet %s, which needs Linux 5.12 and the module nft_socket: %w", name, err)
}

func redirectChains(port uint16, listeners []netip.AddrPort) []chainRules {
	in := chainRules{chain: baseChain("input", nftables.ChainHookInput, afterFilters)}
	out := chainRules{chain: baseChain("output", nftables.ChainHookOutput, beforeTracking)}
	unclaimed := chainRules{chain: &nftables.Chain{Name: "unclaimed"}}
	for _, transparent := range []byte{0, 1} { // neither rule matches without a socket
		unclaimed.rules = append(unclaimed.rules, append([]expr.Any{
			&expr.Socket{Key: expr.SocketKeyTransparent, Register: 1}, &expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{transparent}},
		}, decide(expr.VerdictReturn)...))
	}
	for _, protocol := range []byte{unix.IPPROTO_UDP, unix.IPPROTO_TCP} {
		in.rules = append(in.rules, slices.Concat(matchProtocolPort(protocol, destinationPort, port), jumpTo("unclaimed")))
	}
	for _, l := range listeners {
		to, from := matchAddress(cidr.Host(l.Addr()), destination), matchAddress(cidr.Host(l.Addr()), source)
		unclaimed.rules = append(unclaimed.rules,
			slices.Concat(to, matchPort(destinationPort, port), matchChecksum(expr.CmpOpEq), setPort(destinationPort, l.Port(), noChecksum)),
			slices.Concat(to, matchPort(destinationPort, port), setPort(destinationPort, l.Port(), udpChecksum)),
			slices.Concat(to, matchTCP(), setPort(destinationPort, l.Port(), tcpChecksum)))
		out.rules = append(out.rules,
			slices.Concat(matchPort(sourcePort, l.Port()), from, setPort(sourcePort, port, udpChecksum)),
			slices.Concat(matchProtocolPort(unix.IPPROTO_TCP, sourcePort, l.Port()), from, setPort(sourcePort, port, tcpChecksum)))
	}
	return []chainRules{in, out, unclaimed}
}

package fw

import (
	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// Codes of ICMP's "destination unreachable". With them a host gives up at once, and tries its next address.
const (
	icmpProhibited     = 13 // communication administratively prohibited (RFC 1812, section 5.2.7.1)
	icmpv6SourcePolicy = 5  // source address failed ingress/egress policy (RFC 4443, section 3.1)
)

// rejectSource returns rejectChain, which counts and drops every packet. With withICMP, the sender gets an ICMP error.
func rejectSource(withICMP bool) chainRules {
	c := chainRules{chain: &nftables.Chain{Name: rejectChain}, rules: [][]expr.Any{{&expr.Counter{}}}}
	if withICMP {
		c.rules = append(c.rules,
			append(matchFamily(unix.NFPROTO_IPV4), &expr.Reject{Type: unix.NFT_REJECT_ICMP_UNREACH, Code: icmpProhibited}),
			append(matchFamily(unix.NFPROTO_IPV6), &expr.Reject{Type: unix.NFT_REJECT_ICMP_UNREACH, Code: icmpv6SourcePolicy}))
	}
	c.rules = append(c.rules, withVerdict(expr.VerdictDrop))
	return c
}

// rejections follows the counter of rejectChain, which starts from 0 in each new table.
type rejections struct {
	read    uint64 // the last value of the counter
	pending uint64 // packets that TakeRejected has not returned yet
}

// TakeRejected returns how many packets were rejected for their source since the last call.
func (f *Firewall) TakeRejected() (packets uint64) {
	f.lock()
	defer f.unlock()
	f.readRejected()
	packets = f.rejected.pending
	f.rejected.pending = 0
	return packets
}

// readRejected adds the packets that the kernel has counted since the last call to f.rejected.pending. It ignores errors,
// because the next call catches up.
func (f *Firewall) readRejected() {
	if f.ruleComments == nil || f.closed {
		return
	}
	c, err := f.conn()
	if err != nil {
		return
	}
	rules, err := c.GetRules(&nftables.Table{Family: nftables.TableFamilyINet, Name: f.table}, &nftables.Chain{Name: rejectChain})
	if err != nil || len(rules) == 0 {
		return
	}
	for _, e := range rules[0].Exprs {
		if counter, ok := e.(*expr.Counter); ok && counter.Packets >= f.rejected.read {
			f.rejected.pending += counter.Packets - f.rejected.read
			f.rejected.read = counter.Packets
		}
	}
}

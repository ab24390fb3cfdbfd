package fw

import (
	"encoding/binary"
	"net/netip"
	"slices"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
)

// metaTime is NFT_META_TIME_NS of linux/netfilter/nf_tables.h, since Linux 5.4: the wall clock in nanoseconds since
// 1970, in host byte order.
const metaTime expr.MetaKey = 30

// expiredChain begins the names of the chains that drop. Their counters are only for the operator.
const expiredChain = "expired-"

// expiryChains drop the packets from and to each prefix after the prefix has expired. Until the earliest expiry, a
// packet traverses only one rule. A prefix inside an expired prefix is dropped too.
func expiryChains(link string, expiries []Expiry, priority nftables.ChainPriority) (all []chainRules) {
	if len(expiries) == 0 {
		return nil
	}
	earliest := slices.MinFunc(expiries, func(a, b Expiry) int { return a.At.Compare(b.At) }).At
	for _, direction := range []struct {
		name string
		hook *nftables.ChainHook
		link expr.MetaKey
		peer addressField
	}{
		{"in", nftables.ChainHookPrerouting, expr.MetaKeyIIFNAME, source},
		{"out", nftables.ChainHookPostrouting, expr.MetaKeyOIFNAME, destination},
	} {
		expired := chainRules{chain: &nftables.Chain{Name: expiredChain + direction.name}}
		for _, e := range expiries {
			for _, p := range e.Prefixes {
				expired.rules = append(expired.rules, dropAfter(e.At, p, direction.peer))
			}
		}
		all = append(all, chainRules{
			chain: baseChain("expiry-"+direction.name, direction.hook, priority),
			rules: [][]expr.Any{slices.Concat(matchLink(direction.link, link), matchAfter(earliest), jumpTo(expired.chain.Name))},
		}, expired)
	}
	return all
}

func dropAfter(t time.Time, p netip.Prefix, f addressField) []expr.Any {
	return slices.Concat(matchAddress(p, f), matchAfter(t), countAndDrop())
}

// matchAfter matches every packet once the host's clock is past t, in whole seconds. The kernel compares bytes, so the
// rule first converts the time to big-endian.
func matchAfter(t time.Time) []expr.Any {
	const latest = 1 << 33 // in seconds, the year 2242; later times would overflow
	return []expr.Any{
		&expr.Meta{Key: metaTime, Register: 1},
		&expr.Byteorder{SourceRegister: 1, DestRegister: 1, Op: expr.ByteorderHton, Len: 8, Size: 8},
		&expr.Cmp{Op: expr.CmpOpGt, Register: 1, Data: binary.BigEndian.AppendUint64(nil, uint64(min(t.Unix(), latest))*uint64(time.Second))},
	}
}

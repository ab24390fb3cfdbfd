package fw

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/xt"
	"golang.org/x/sys/unix"
)

// anyMark stands for the marks of a rule that cannot be evaluated.
const anyMark = ^uint32(0)

// Marks returns the bits of all marks that foreign rules set on packets or connections. The caller uses the bits to judge
// whether a routing rule with an fwmark can divert the packets of the mesh. A mark with other bits comes from a program
// that marks its own packets.
//
// Marks changes nothing, and returns the same errors as Diagnose. With an error, the result has all bits set.
func Marks(link string) (uint32, error) {
	var bits uint32
	for _, l := range []legacy{legacy4, legacy6} {
		for _, table := range legacyTables(l) {
			_, b, err := l.load(table)
			if err != nil {
				return anyMark, fmt.Errorf("firewall: %w", err)
			}
			entries, err := l.split(b)
			if err != nil {
				return anyMark, fmt.Errorf("firewall: %w", err)
			}
			for _, e := range entries {
				bits |= markOfTarget(e.target, e.data)
			}
		}
	}
	var more uint32
	err := inspectRuleset(func(rs *ruleset, chains []*nftables.Chain) { more = nftablesMarks(link, rs, chains) })
	if errors.Is(err, errors.ErrUnsupported) { // without nftables there are no nftables marks
		return bits, nil
	}
	if err != nil {
		return anyMark, fmt.Errorf("firewall: %w", err)
	}
	return bits | more, nil
}

// nftablesMarks is Marks for the rules of nftables. A chain that cannot be read may set any mark.
func nftablesMarks(link string, rs *ruleset, chains []*nftables.Chain) uint32 {
	var bits uint32
	for _, ch := range chains {
		if isOurs(ch.Table.Name, link) {
			continue
		}
		for _, r := range rs.rulesOf(ch) {
			if r == unreadableRule {
				bits = anyMark
			}
			bits |= marksOf(r)
		}
	}
	return bits
}

// marksOf returns the bits that a rule can set. In a rule that sets a mark, every constant of 32 bits counts as a part of
// that mark, and a value from a map, a number generator or a hash counts as anyMark. marksOf ignores a mark that the rule
// copies from a connection, because another rule has set that mark.
func marksOf(r *nftables.Rule) uint32 {
	setsMark := slices.ContainsFunc(r.Exprs, func(e expr.Any) bool {
		switch e := e.(type) {
		case *expr.Meta:
			return e.SourceRegister && e.Key == expr.MetaKeyMARK
		case *expr.Ct: // the library decodes the register only for a load, so register 0 means "ct mark set"
			return e.Key == expr.CtKeyMARK && e.Register == 0
		}
		return false
	})
	var bits uint32
	for _, e := range r.Exprs {
		switch e := e.(type) {
		case *expr.Target:
			if info, ok := e.Info.(*xt.Unknown); ok {
				bits |= markOfTarget(e.Name, *info)
			}
		case *expr.Immediate:
			if setsMark && len(e.Data) == 4 {
				bits |= binary.NativeEndian.Uint32(e.Data)
			}
		case *expr.Bitwise:
			if setsMark && len(e.Xor) == 4 {
				bits |= binary.NativeEndian.Uint32(e.Xor)
			}
		case *expr.Lookup:
			if setsMark && e.IsDestRegSet && e.DestRegister != unix.NFT_REG_VERDICT {
				return anyMark
			}
		case *expr.Numgen, *expr.Hash:
			if setsMark {
				return anyMark
			}
		}
	}
	return bits
}

// markOfTarget returns the bits that an iptables target sets. struct xt_mark_tginfo2 (xt_mark.h) and struct
// xt_connmark_tginfo1 (xt_connmark.h) begin with the mark. Byte 12 of CONNMARK is the mode: 0 sets the mark, and
// the other modes copy a mark.
func markOfTarget(target string, data []byte) uint32 {
	switch {
	case target == "MARK" && len(data) >= 8, target == "CONNMARK" && len(data) >= 13 && data[12] == 0:
		return binary.NativeEndian.Uint32(data)
	case target == "HMARK":
		return anyMark
	}
	return 0
}

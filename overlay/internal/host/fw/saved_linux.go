package fw

import (
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/userdata"
	"golang.org/x/sys/unix"
)

// Administrators save the output of `nft list ruleset`, as text or as JSON, and load it at any later time. Such a file
// must load, and our part of it must have no effect, because its rules are outdated or the gateway has been removed.
// docs/decisions/0010-acl-in-an-owned-table.md has the reasons for these means.

// ownedName returns the name that an owned table has in the kernel: name, followed by spaces.
//
// The kernel refuses a whole transaction that names the table of another process. nft prints names without quotes, so a
// ruleset that is saved as text lacks the spaces. It names another table, which nft owns and which ends with nft.
//
// In JSON, nft 1.0.6 prints the flag of a table from freed memory, and its next allocations reuse that memory. If the name
// has 24 to 39 bytes, a copy of the name lands there, and the output breaks off.
func ownedName(name string) string { return fmt.Sprintf("%-40s ", name) }

// moveProtectedBack creates the owned table again, in one transaction, if the kernel lists it first. In that position the freed
// memory of nft 1.0.6 is reused in another order, and its JSON breaks off with any name. The main table must exist.
func (f *Firewall) moveProtectedBack(d Desired) {
	p := &f.protected
	if p.err != nil || p.placed == f.snapshot.id {
		return
	}
	c, err := f.conn()
	if err != nil {
		return // the next call tries again
	}
	tables, err := c.ListTables()
	if err != nil {
		return
	}
	// The table of the previous process does not count, because the kernel will delete it without a notification.
	own := slices.IndexFunc(tables, func(t *nftables.Table) bool { return t.Name == p.table.name })
	other := slices.IndexFunc(tables, func(t *nftables.Table) bool { return !strings.HasPrefix(t.Name, protectedPrefix(f.link)) })
	if own < other {
		p.digest = ""
		p.content = nil
		f.updateProtected(d)
	}
	p.placed = f.snapshot.id
}

// acceptInCopy returns a rule that matches no packet, while a saved copy of the rule accepts every packet.
//
// The zeros in the first 128-bit register overwrite the length of the packet in the second 32-bit register. nft does not
// track that overlap, and lists the rule as "meta length != 0 accept".
func acceptInCopy() []expr.Any {
	return slices.Concat([]expr.Any{
		&expr.Meta{Key: expr.MetaKeyLEN, Register: unix.NFT_REG32_01},
		&expr.Immediate{Register: unix.NFT_REG_1, Data: make([]byte, 8)},
		&expr.Cmp{Op: expr.CmpOpNeq, Register: unix.NFT_REG32_01, Data: make([]byte, 4)},
	}, accept())
}

// acceptInCopyNote ends the comment of that rule.
const acceptInCopyNote = ", matches only in a saved copy"

func isAcceptInCopy(rule []expr.Any) bool {
	const length = 4
	return len(rule) == length && reflect.DeepEqual(rule, acceptInCopy())
}

// withFirstRules is withEarlyAccept, and also puts acceptInCopy before the other rules of each base chain. It leaves out a
// chain that concerns only the overlay interface, because that chain does nothing without a gateway.
func withFirstRules(link string, chains []chainRules) []chainRules {
	overlay, _, _ := cutLinkMatch(slices.Concat(matchInput(link), accept()))
	concernsOthers := func(rule []expr.Any) bool {
		match, _, ok := cutLinkMatch(rule)
		return !ok || match.name != overlay.name
	}
	result := withEarlyAccept(chains)
	for i, c := range chains {
		if c.chain.Hooknum != nil && slices.ContainsFunc(c.rules, concernsOthers) {
			afterEarlyAccept := len(result[i].rules) - len(c.rules)
			result[i].rules = slices.Insert(slices.Clone(result[i].rules), afterEarlyAccept, acceptInCopy())
		}
	}
	return result
}

// originalMark is a type of user data that nft neither knows nor saves. A rule without it is a saved copy, or is from
// release 0.6.0.
const originalMark userdata.Type = 109

// encodeComment returns the user data of a rule.
func encodeComment(comment string) []byte {
	return userdata.Append(userdata.AppendString(nil, userdata.TypeComment, comment), originalMark, []byte{1})
}

// decodeComment returns the comment in the user data of a rule. The result for a saved copy differs from that for the
// original, so that a comparison of the comments finds the table outdated.
func decodeComment(data []byte) string {
	comment, _ := userdata.GetString(data, userdata.TypeComment)
	if comment != "" && userdata.Get(data, originalMark) == nil {
		return comment + " (copy)"
	}
	return comment
}

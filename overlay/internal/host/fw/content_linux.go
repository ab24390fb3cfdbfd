package fw

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
)

// The comment of a rule has a digest of the rule's chain, the number of the rule and the total. So the comments alone show
// whether a table is outdated or lacks a rule, and the next process can adopt a table without replacing it.
//
// A chain whose rules only match and have the same verdict serves as a set, because the order of its rules has no effect.
// The comment of such a rule has a digest of that rule only, so a new element changes no other rule.

// content describes the chains of a table, without their rules.
type content []chainContent

// chainContent describes one chain.
type chainContent struct {
	chain    *nftables.Chain
	comments []string // one for each rule, in order
	isSet    bool
	stateful bool // the chain has NAT rules, or counters that the Firewall reads
}

// contentOf describes chains that were built from d.
func contentOf(d Desired, chains []chainRules) content {
	all := make(content, len(chains))
	for i, c := range chains {
		var cached bool
		if all[i], cached = d.compiled.contentOf(c.chain); !cached {
			all[i] = c.content()
		}
	}
	return all
}

func (c chainRules) content() chainContent {
	if elements, ok := c.elementComments(); ok {
		return chainContent{chain: c.chain, comments: elements, isSet: true}
	}
	described := chainContent{chain: c.chain}
	sum := sha256.New()
	fmt.Fprintln(sum, declaration(c.chain))
	for _, rule := range c.rules {
		for _, e := range rule {
			encoded, _ := expr.Marshal(byte(nftables.TableFamilyINet), e) // installing the rule reports the error
			sum.Write(encoded)
			described.stateful = described.stateful || c.keepsState(e)
		}
		fmt.Fprintln(sum)
	}
	digest := hex.EncodeToString(sum.Sum(nil)[:digestSize])
	for n, rule := range c.rules {
		text := comment(digest, n+1, len(c.rules))
		if isAcceptInCopy(rule) {
			text += acceptInCopyNote
		}
		described.comments = append(described.comments, text)
	}
	return described
}

// keepsState reports whether an expression of the chain translates addresses, or is a counter that the Firewall reads.
func (c chainRules) keepsState(e expr.Any) bool {
	switch e.(type) {
	case *expr.NAT, *expr.Masq:
		return true
	}
	return isCounter(e) && !strings.HasPrefix(c.chain.Name, expiredChain)
}

// declaration returns the name of a chain, and the properties of a base chain.
func declaration(c *nftables.Chain) string {
	if c.Hooknum == nil {
		return c.Name
	}
	return fmt.Sprint(c.Name, " ", c.Type, " ", *c.Hooknum, *c.Priority)
}

// elementComments returns the comments for a chain that serves as a set. ok is false for other chains.
func (c chainRules) elementComments() (comments []string, ok bool) {
	var common *expr.Verdict
	var b []byte
	for _, rule := range c.rules {
		verdict, hasVerdict := rule[len(rule)-1].(*expr.Verdict)
		if !hasVerdict || common != nil && *verdict != *common {
			return nil, false
		}
		common = verdict
		b = fmt.Appendln(b[:0], declaration(c.chain), verdict.Kind, verdict.Chain)
		for _, e := range rule[:len(rule)-1] {
			if b, ok = appendMatch(b, e); !ok {
				return nil, false
			}
		}
		sum := sha256.Sum256(b)
		comments = append(comments, commentPrefix+hex.EncodeToString(sum[:digestSize]))
	}
	return comments, true
}

// appendMatch encodes an expression of the kinds that matchAddress uses, none of which changes a packet. The result is false
// for other expressions. A set can have thousands of elements, for which expr.Marshal would be too slow.
func appendMatch(b []byte, e expr.Any) ([]byte, bool) {
	numbers := func(kind byte, values ...uint32) []byte {
		b = append(b, kind)
		for _, v := range values {
			b = binary.BigEndian.AppendUint32(b, v)
		}
		return b
	}
	switch e := e.(type) {
	case *expr.Meta:
		return numbers('m', uint32(e.Key), e.Register), !e.SourceRegister
	case *expr.Payload:
		return numbers('p', uint32(e.Base), e.Offset, e.Len, e.DestRegister), e.OperationType == expr.PayloadLoad
	case *expr.Bitwise:
		return append(append(numbers('b', e.SourceRegister, e.DestRegister, e.Len), e.Mask...), e.Xor...), true
	case *expr.Cmp:
		return append(numbers('c', uint32(e.Op), e.Register, uint32(len(e.Data))), e.Data...), true
	}
	return b, false
}

// comments returns the comments of all rules, in the order of sortComments.
func (c content) comments() (all []string) {
	for _, chain := range c {
		all = append(all, chain.comments...)
	}
	return sortComments(all)
}

// sortComments sorts comments by their digest. The result depends neither on the order of the chains nor on the order within
// a set, but it keeps the order of the rules in other chains.
func sortComments(all []string) []string {
	slices.SortStableFunc(all, func(a, b string) int { return strings.Compare(withoutNumber(a), withoutNumber(b)) })
	return all
}

// withoutNumber returns the prefix and the digest of a comment.
func withoutNumber(comment string) string {
	return comment[:min(len(comment), len(commentPrefix)+2*digestSize)]
}

// sharedComment returns the text with which the comments of all rules in a counting chain begin, or "" without that chain.
func (c content) sharedComment(chain string) string {
	for _, described := range c {
		if described.chain.Name == chain && len(described.comments) > 0 {
			return withoutNumber(described.comments[0])
		}
	}
	return ""
}

// tiedChains returns the declarations of the base chains that share their hook and priority with another chain of the table.
// The order in which they were created decides which of them runs first.
func (c content) tiedChains() (all []string) {
	for i, described := range c {
		own := described.chain
		ties := func(other chainContent) bool {
			return other.chain.Hooknum != nil && *other.chain.Hooknum == *own.Hooknum && *other.chain.Priority == *own.Priority
		}
		if own.Hooknum != nil && (slices.ContainsFunc(c[:i], ties) || slices.ContainsFunc(c[i+1:], ties)) {
			all = append(all, declaration(own))
		}
	}
	return all
}

// tableChange is a transaction that changes some chains of a table. The fields are in the order of the messages.
type tableChange struct {
	created []*nftables.Chain
	flushed []*nftables.Chain
	rules   []appendedRule
	deleted []*nftables.Chain // each is also in flushed
}

type appendedRule struct {
	chain   *nftables.Chain
	exprs   []expr.Any
	comment string
}

func (c tableChange) isEmpty() bool { return len(c.created)+len(c.flushed)+len(c.rules) == 0 }

// changeTo returns the transaction that turns a table with this content into chains, which next describes. A set that only
// grows gets its new elements, and any other chain that differs is filled again.
//
// ok is false if the table must be replaced instead: its counters, its NAT rules, the hook of a chain or the order of
// its base chains differ.
// Only Firewall.Generation tells the callers that counters start from zero, or that conntrack entries may lack their NAT.
func (c content) changeTo(next content, chains []chainRules) (change tableChange, ok bool) {
	if c == nil || !slices.Equal(c.tiedChains(), next.tiedChains()) {
		return tableChange{}, false
	}
	unused := make(map[string]chainContent, len(c))
	for _, old := range c {
		unused[old.chain.Name] = old
	}
	for i, now := range next {
		old, exists := unused[now.chain.Name]
		delete(unused, now.chain.Name)
		if exists && declaration(old.chain) != declaration(now.chain) {
			return tableChange{}, false
		}
		if exists && slices.Equal(old.comments, now.comments) {
			continue
		}
		if old.stateful || now.stateful {
			return tableChange{}, false
		}
		kept, grows := old.keptIn(now)
		switch {
		case !exists:
			change.created = append(change.created, now.chain)
		case !grows:
			change.flushed = append(change.flushed, now.chain)
		}
		for n, text := range now.comments {
			if kept[text] > 0 {
				kept[text]--
				continue
			}
			change.rules = append(change.rules, appendedRule{now.chain, chains[i].rules[n], text})
		}
	}
	for _, old := range unused {
		if old.stateful {
			return tableChange{}, false
		}
		change.flushed = append(change.flushed, old.chain)
		change.deleted = append(change.deleted, old.chain)
	}
	return change, true
}

// keptIn reports whether both chains are sets, and next has all elements of c. If so, it counts each comment of c.
func (c chainContent) keptIn(next chainContent) (kept map[string]int, ok bool) {
	if !c.isSet || !next.isSet {
		return nil, false
	}
	available := make(map[string]int, len(next.comments))
	for _, text := range next.comments {
		available[text]++
	}
	kept = make(map[string]int, len(c.comments))
	for _, text := range c.comments {
		if kept[text]++; kept[text] > available[text] {
			return nil, false
		}
	}
	return kept, true
}

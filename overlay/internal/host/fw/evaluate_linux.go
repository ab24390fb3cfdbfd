package fw

import (
	"fmt"
	"net/netip"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
)

// This file interprets foreign rules for an imagined packet, of which only some properties are known. A traversal follows
// the packet through the chains, and a matcher runs the expressions of one rule on a model of the kernel's registers.
// A match on an unknown property gives unknownMatch. The traversal then continues with the next rule, and notes that
// the packet may have been accepted. The other files evaluate_*.go use the same matcher to answer other questions.

// packet has the known properties of the first packet of a connection. There are three typical forms:
//   - With neither udpPort nor tcpPort, the packet stands for a forwarded TCP connection.
//   - With udpPort and without the field ports, it is the first packet between two gateways that use the same port.
//   - With the field ports, it comes from the internet, and stands for a whole range of destination ports.
type packet struct {
	family            byte       // NFPROTO_IPV4 or NFPROTO_IPV6
	in, out           string     // the incoming and the outgoing interface; "" if unknown
	inIndex, outIndex uint32     // 0 if unknown
	from, to          netip.Addr // not valid if unknown
	unmarked          bool       // the packet is known to have no mark
	udpPort           uint16     // the UDP destination port, and without ports also the source port; 0 if unknown
	tcpPort           uint16     // the TCP destination port; 0 if unknown

	// ports is set for a packet from the internet, whose source port is unknown. The evaluation narrows the range to the
	// destination ports that have the same result.
	ports      *portRange
	translated bool // DNAT has changed the destination
	forwarded  bool // the translated destination is not this host
}

// outcome is the verdict of a chain for a packet. With neither accept nor drop, the packet continues after the
// chain.
type outcome struct {
	accept, drop bool
	mayAccept    bool       // an earlier rule that cannot be evaluated may have accepted the packet
	why          string     // the rule or policy that drops the packet
	drops        []dropRule // the rules that may drop the packet
}

// dropRule is a rule that may drop the evaluated packet, depending on the packet's unknown properties.
type dropRule struct {
	rule        *nftables.Rule
	namesSender bool // the rule matches the incoming interface or the source address
}

// matchResult is the result of a match. The values are ordered, so that min combines the matches of a rule.
type matchResult int

const (
	noMatch matchResult = iota
	unknownMatch
	certainMatch
)

func matchIf(b bool) matchResult {
	if b {
		return certainMatch
	}
	return noMatch
}

// inverted swaps noMatch and certainMatch. unknownMatch stays unknown.
func (a matchResult) inverted() matchResult { return certainMatch - a }

// ruleLimit bounds the number of rules that are evaluated for one packet. A packet that reaches the limit counts as
// not dropped.
const ruleLimit = 1 << 20

// depthLimit is the kernel's NFT_JUMP_STACK_SIZE.
const depthLimit = 16

// evaluate returns the verdict of a base chain for a packet.
func (rs *ruleset) evaluate(base *nftables.Chain, p packet) outcome {
	w := &traversal{ruleset: rs, packet: p, rulesLeft: ruleLimit}
	o := w.chain(base, depthLimit)
	o.mayAccept = o.mayAccept || w.mayAccept
	o.drops = w.drops
	if !o.accept && !o.drop && base.Policy != nil && *base.Policy == nftables.ChainPolicyDrop {
		o.drop = true
		o.why = "its policy"
	}
	return o
}

// traversal is the state of one packet that traverses the rules.
type traversal struct {
	ruleset   *ruleset
	packet    packet
	rulesLeft int
	drops     []dropRule // the rules so far that may drop the packet
	mayAccept bool       // some rule may have accepted the packet
}

// newMatcher returns a matcher with empty registers, for one rule of the chain c.
func (w *traversal) newMatcher(c *nftables.Chain) *matcher {
	return &matcher{traversal: w, table: c.Table, regs: make(map[uint32]value)}
}

// chain evaluates the rules of c, without its policy. depth is how many levels of chains the traversal may still enter.
func (w *traversal) chain(c *nftables.Chain, depth int) outcome {
	for n, r := range w.ruleset.rulesOf(c) {
		w.rulesLeft--
		if w.rulesLeft < 0 || depth == 0 {
			// The evaluation gives up at its limits, and must not report a drop that it has not seen.
			w.mayAccept = true
			return outcome{accept: true}
		}
		m := w.newMatcher(c)
		matched := m.rule(r)
		v, ok := m.ruleVerdict(r)
		if !ok || matched == noMatch {
			continue
		}
		if v.Kind == expr.VerdictDrop {
			w.drops = append(w.drops, dropRule{r, m.named&sender != 0})
		}
		o, done := w.verdict(c, v, matched == certainMatch, depth)
		if o.drop && o.why == "" {
			o.why = fmt.Sprintf("rule %d of chain %s", n+1, c.Name)
		}
		if done {
			return o
		}
	}
	return outcome{}
}

// verdict applies the verdict of a rule in the chain c. certain says that the rule certainly matches. done is false if
// the packet continues with the next rule, which it always does after an uncertain match.
func (w *traversal) verdict(c *nftables.Chain, v expr.Verdict, certain bool, depth int) (o outcome, done bool) {
	switch v.Kind {
	case expr.VerdictAccept, expr.VerdictQueue, expr.VerdictStolen, expr.VerdictStop:
		w.mayAccept = w.mayAccept || !certain
		return outcome{accept: true}, certain
	case expr.VerdictDrop:
		return outcome{drop: true}, certain
	case expr.VerdictReturn:
		w.mayAccept = w.mayAccept || !certain // a drop that follows may not be reached
		return outcome{}, certain
	case expr.VerdictJump, expr.VerdictGoto:
		target := w.ruleset.chains[keyOf(c.Table, v.Chain)]
		if target == nil {
			return outcome{}, false
		}
		o := w.chain(target, depth-1)
		// The packet may not take the jump, so a drop in the target is not certain. An accept there remains possible.
		if !certain {
			w.mayAccept = w.mayAccept || o.accept
			return outcome{}, false
		}
		return o, o.accept || o.drop || v.Kind == expr.VerdictGoto
	}
	return outcome{}, false
}

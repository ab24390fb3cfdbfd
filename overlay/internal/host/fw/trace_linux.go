package fw

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// Tracer follows packets through netfilter with nftables tracing (net/netfilter/nf_tables_trace.c, since Linux 4.6).
// Its table has a chain at the beginning and at the end of each hook. The first chain sets nftrace, after which the
// kernel reports each chain that the packet passes and each rule that matches, also in iptables-nft. The Tracer collects
// these events in one Passage for each packet.
//
// A packet may enter a hook and not reach its end, although no event reports a drop. Then something else has dropped the
// packet, such as iptables-legacy. A Tracer is not safe for concurrent use.
type Tracer struct {
	link     string                 // the overlay interface
	table    *nftables.Table        // the Tracer's own table
	events   int                    // the netlink socket that receives the trace events
	counted  map[Rule]legacyCounter // the counters of iptables-legacy at the start of the trace
	passages []*Passage             // in the order of their first events
	byID     map[uint32]*Passage    // the latest Passage for each trace ID
	err      error                  // set if events were lost
}

const (
	// inetIngress is NF_INET_INGRESS of linux/netfilter.h, since Linux 5.10.
	inetIngress = 5
	// tracedPerSecond bounds the traced packets for each of TraceConfig.Words, because the kernel sends dozens of messages
	// for a packet.
	tracedPerSecond = 100
	// The verdicts of linux/netfilter.h that end the passage of a packet, and NF_VERDICT_MASK.
	verdictDrop   = 0
	verdictStolen = 2
	verdictQueue  = 3
	verdictMask   = 0xff
	// endSuffix ends the name of the chain at the end of a hook.
	endSuffix = "-end"
	// containedClass is the traffic class (skb->priority) of a forwarded packet that a Tracer is going to drop before the
	// overlay (TraceConfig.Contain). The class keeps Firewall.Transit from counting that drop as a fault of the host.
	// A mark would do that too, but could change what the rules of the host do. The class has no other effect, because the
	// packet reaches no qdisc.
	containedClass = 0xfffe706d
)

var hookNumbers = map[Hook]nftables.ChainHook{
	Ingress: inetIngress, Prerouting: unix.NF_INET_PRE_ROUTING, Input: unix.NF_INET_LOCAL_IN,
	Forward: unix.NF_INET_FORWARD, Output: unix.NF_INET_LOCAL_OUT, Postrouting: unix.NF_INET_POST_ROUTING,
}

// Trace installs the table of a Tracer. It returns the same errors as Open.
func Trace(cfg TraceConfig) (*Tracer, error) {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, unix.NETLINK_NETFILTER)
	if err != nil {
		return nil, fmt.Errorf("trace: %w", kernelError(err))
	}
	t := &Tracer{
		link: cfg.Link, events: fd, counted: legacyCounters(), byID: make(map[uint32]*Passage),
		table: &nftables.Table{Family: nftables.TableFamilyINet, Name: fmt.Sprintf("%s%08x", tracePrefix(cfg.Link), rand.Uint32())},
	}
	_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, 4<<20) // Read notices an overflow
	err = unix.Bind(fd, &unix.SockaddrNetlink{Family: unix.AF_NETLINK, Groups: 1 << (unix.NFNLGRP_NFTRACE - 1)})
	if err == nil {
		err = t.install(cfg)
		if err != nil { // the kernel may lack the ingress hook, so the second attempt does without that hook
			cfg.Links = nil
			err = t.install(cfg)
		}
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("trace: %w", kernelError(err)), unix.Close(fd))
	}
	return t, nil
}

// install creates the Tracer's table, with a chain at the ingress hook of each of cfg.Links, and a chain at the beginning
// and at the end of every other hook.
func (t *Tracer) install(cfg TraceConfig) error {
	c, err := kernel{}.conn()
	if err != nil {
		return err
	}
	family := byte(unix.NFPROTO_IPV4)
	if cfg.IPv6 {
		family = unix.NFPROTO_IPV6
	}
	c.AddTable(t.table)
	// add adds a base chain, with one rule for each combination of cfg.Words and actions.
	add := func(name string, hook Hook, priority nftables.ChainPriority, device string, actions ...[]expr.Any) {
		chain := baseChain(name, new(hookNumbers[hook]), priority)
		chain.Table = t.table
		chain.Device = device
		c.AddChain(chain)
		for _, w := range cfg.Words {
			for _, action := range actions {
				matchWord := compareTransport(w.Offset, expr.CmpOpEq, binary.BigEndian.AppendUint32(nil, w.Value))
				c.AddRule(&nftables.Rule{Table: t.table, Chain: chain, Exprs: slices.Concat(matchFamily(family), matchWord, action)})
			}
		}
	}
	limit := &expr.Limit{Type: expr.LimitTypePkts, Rate: tracedPerSecond, Unit: expr.LimitTimeSecond, Burst: tracedPerSecond}
	trace := slices.Concat([]expr.Any{limit}, setMeta(expr.MetaKeyNFTRACE, []byte{1}), withVerdict(expr.VerdictAccept))
	for i, link := range cfg.Links {
		add(fmt.Sprint(Ingress, "-", i), Ingress, math.MinInt32, link, trace)
	}
	for hook := Prerouting; hook <= Postrouting; hook++ {
		var first, last [][]expr.Any
		// With cfg.Contain, a packet for the overlay gets containedClass when it is forwarded, and is dropped after the last
		// rule of the host.
		switch out := matchOutput(cfg.Link); {
		case cfg.Contain && hook == Forward:
			// One rule does both, because the event of a second rule would begin a further Passage.
			first = append(first, slices.Concat(out, setMeta(expr.MetaKeyPRIORITY, hostOrder(containedClass)), trace))
		case cfg.Contain && hook == Postrouting:
			last = append(last, slices.Concat(out, withVerdict(expr.VerdictDrop)))
		}
		add(hook.String(), hook, math.MinInt32, "", append(first, trace)...)
		add(hook.String()+endSuffix, hook, math.MaxInt32-1, "", last...) // conntrack confirms its entries last
	}
	return c.Flush()
}

// Close deletes the table.
func (t *Tracer) Close() error {
	return errors.Join(unix.Close(t.events), deleteTables(func(name string) bool { return name == t.table.Name }))
}

// RemoveTraces deletes the tables of Tracers that a killed process has left.
func RemoveTraces(link string) error {
	return deleteTables(func(name string) bool { return strings.HasPrefix(name, tracePrefix(link)) })
}

// deleteTables deletes the tables of family inet whose names match.
func deleteTables(matches func(name string) bool) error {
	c, err := kernel{}.conn()
	if err != nil {
		return err
	}
	tables, err := c.ListTablesOfFamily(nftables.TableFamilyINet)
	for _, table := range tables {
		if matches(table.Name) {
			c.DelTable(table)
		}
	}
	return kernelError(errors.Join(err, c.Flush()))
}

// Read takes the waiting events from the socket. It must be called often enough that the socket's buffer does not overflow.
func (t *Tracer) Read() {
	b := make([]byte, 4096)
	for {
		switch n, err := unix.Read(t.events, b); {
		case errors.Is(err, unix.EAGAIN):
			return
		case err != nil:
			t.err = fmt.Errorf("read the trace: %w", err)
			return
		case n > unix.NLMSG_HDRLEN+nfgenmsgLen:
			family := nftables.TableFamily(b[unix.NLMSG_HDRLEN]) // the first byte of struct nfgenmsg
			t.add(decodeTraceEvent(family, b[unix.NLMSG_HDRLEN+nfgenmsgLen:n]))
		}
	}
}

// traceEvent is a message NFT_MSG_TRACE. Only the first event of a base chain has headers and interfaces.
type traceEvent struct {
	Rule
	id, kind, mark, out uint32 // the packet's trace ID, an NFT_TRACETYPE, the packet's mark, and its outgoing interface
	verdict             int32  // negative for the verdicts within nftables, such as jump and continue
	headers             []byte // the network header, followed by the transport header
}

func decodeTraceEvent(family nftables.TableFamily, attributes []byte) traceEvent {
	e := traceEvent{Rule: Rule{Family: familyName(family)}, verdict: int32(expr.VerdictContinue)}
	d, err := netlink.NewAttributeDecoder(attributes)
	if err != nil {
		return e
	}
	numbers := map[uint16]*uint32{
		unix.NFTA_TRACE_ID:   &e.id,
		unix.NFTA_TRACE_TYPE: &e.kind,
		unix.NFTA_TRACE_MARK: &e.mark,
		unix.NFTA_TRACE_OIF:  &e.out,
	}
	d.ByteOrder = binary.BigEndian
	for d.Next() {
		switch d.Type() {
		case unix.NFTA_TRACE_TABLE:
			e.Table = d.String()
		case unix.NFTA_TRACE_CHAIN:
			e.Chain = d.String()
		case unix.NFTA_TRACE_RULE_HANDLE:
			e.Handle = d.Uint64()
		case unix.NFTA_TRACE_NETWORK_HEADER, unix.NFTA_TRACE_TRANSPORT_HEADER:
			e.headers = append(e.headers, d.Bytes()...)
		case unix.NFTA_TRACE_POLICY:
			e.Policy = true
			e.verdict = d.Int32()
		case unix.NFTA_TRACE_VERDICT:
			if v, ok := decodeVerdict(d.Bytes()); ok {
				e.verdict = int32(v.Kind)
			}
		default:
			if number := numbers[d.Type()]; number != nil {
				*number = d.Uint32()
			}
		}
	}
	return e
}

// add records an event in the Passage of its packet.
//
// The trace ID alone does not identify a packet. The kernel derives the ID from the address of the packet's buffer, so a
// retransmission may have the same ID. A new Passage therefore begins when an ID enters a hook that it has already reached.
// The ID changes where a bridge passes a packet up, which also begins a new Passage.
func (t *Tracer) add(e traceEvent) {
	p := t.byID[e.id]
	checkpoint := e.Table == t.table.Name // the event is from the Tracer's own chain at the beginning or the end of a hook
	// The name of a checkpoint's chain begins with the name of its hook. For other events, hook has no meaning.
	hook := Postrouting
	for checkpoint && hook > Ingress && !strings.HasPrefix(e.Chain, hook.String()) {
		hook--
	}
	end := strings.HasSuffix(e.Chain, endSuffix)
	entersHook := checkpoint && !end && e.kind == unix.NFT_TRACETYPE_RULE
	if entersHook && (p == nil || hook <= p.Hook) {
		p = &Passage{First: e.headers}
		t.byID[e.id] = p
		t.passages = append(t.passages, p)
	}
	if p == nil { // the packet of another trace
		return
	}
	earlierHook := checkpoint && hook < p.Hook // as for the same buffer after IPsec
	otherTracer := !checkpoint && strings.HasPrefix(e.Table, tracePrefix(t.link))
	if earlierHook || otherTracer {
		return
	}
	p.Mark = e.mark
	if len(e.headers) > 0 {
		p.Last = e.headers
		p.Out = cmp.Or(int(e.out), p.Out)
	}
	e.Ours = isOurs(e.Table, t.link)
	verdict := e.verdict & verdictMask
	endsPassage := verdict == verdictDrop || verdict == verdictStolen || verdict == verdictQueue
	switch {
	case checkpoint:
		p.Hook = hook
		p.Passed = end
		p.Drops = nil // if a rule has queued the packet, the queue has returned it
	case e.verdict >= 0 && endsPassage:
		p.Drops = []Rule{e.Rule}
	case e.kind == unix.NFT_TRACETYPE_RULE && !e.Ours:
		p.Changes = append(p.Changes, e.Rule) // Passages keeps only the rules with an action
	}
}

// Passages returns the packets so far. It fails if events were lost, or if another program has deleted the table.
func (t *Tracer) Passages() (all []Passage, _ error) {
	t.Read()
	c, err := kernel{}.conn()
	if err != nil {
		return nil, err
	}
	chains, err := c.ListChains()
	if err == nil && !slices.ContainsFunc(chains, func(c *nftables.Chain) bool { return c.Table.Name == t.table.Name }) {
		err = errors.New("another program has flushed the ruleset")
	}
	if err := errors.Join(err, t.err); err != nil {
		return nil, err
	}
	rs := newRuleset(c, chains)
	increased := legacyIncreased(t.counted)
	for _, found := range t.passages {
		p := *found
		p.Drops = rs.describe(p.Drops)
		p.Changes = slices.DeleteFunc(rs.describe(p.Changes), func(r Rule) bool { return r.Action == "" })
		// iptables-legacy sends no events, so its rules count as involved if their counters have increased.
		unexplained := !p.Passed && len(p.Drops) == 0
		isIPv6 := len(p.First) > 0 && p.First[0]>>4 == 6
		for _, r := range increased {
			atLastHook := r.hooks&(1<<hookNumbers[p.Hook]) != 0 // the hook at which the packet has ended leads to the rule
			if r.Action != "" {
				p.Changes = append(p.Changes, r.Rule)
			} else if unexplained && atLastHook && r.ipv6 == isIPv6 {
				p.Drops = append(p.Drops, r.Rule)
			}
		}
		all = append(all, p)
	}
	return all, nil
}

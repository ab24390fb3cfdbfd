package fw

import (
	"cmp"
	"encoding/binary"
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
)

// A trace must name the rules that have dropped or changed a packet, in a form that the operator can look up.
// For nftables, a trace event has only the table, chain and handle of a rule, so describe adds the rest.
// iptables-legacy sends no events, so the Tracer compares the counters of its rules before and after the trace.

// describe completes the rules of a trace with their positions, actions and managing programs.
func (rs *ruleset) describe(rules []Rule) []Rule {
	rules = slices.Clone(rules)
	for i := range rules {
		r := &rules[i]
		// The base chains of the rule's table show which program manages the table. The rule's own chain has its position.
		for _, c := range rs.chains {
			if familyName(c.Table.Family) != r.Family || c.Table.Name != r.Table {
				continue
			}
			// iptables manages the table if the table and one of its base chains have the names of iptables.
			if c.Hooknum != nil && slices.Contains(builtinChains, c.Name) && slices.Contains(builtinTables, r.Table) {
				r.Iptables = rs.iptables(c)
			}
			if c.Name != r.Chain || r.Policy || r.Ours {
				continue
			}
			if at := slices.IndexFunc(rs.rulesOf(c), func(other *nftables.Rule) bool { return other.Handle == r.Handle }); at >= 0 {
				r.Position = at + 1
				r.Action = actionOf(rs.rulesOf(c)[at])
			}
		}
	}
	return rules
}

// builtinTables are the tables of iptables.
var builtinTables = []string{"raw", "mangle", "nat", "filter", "security"}

// builtinChains are the base chains of iptables, in the order of their hook numbers.
var builtinChains = []string{"PREROUTING", "INPUT", "FORWARD", "OUTPUT", "POSTROUTING"}

// changingTargets are the targets of iptables that change where a packet goes, or how conntrack treats the packet.
var changingTargets = []string{
	"DNAT", "REDIRECT", "TPROXY", "SNAT", "MASQUERADE", "NETMAP",
	"MARK", "CONNMARK", "HMARK", "NOTRACK", "CT", "TTL", "HL",
}

// actionOf returns one of changingTargets, "rewrite" for another change of a header, or "".
func actionOf(r *nftables.Rule) (action string) {
	for _, e := range r.Exprs {
		switch e := e.(type) {
		case *expr.NAT:
			action = map[expr.NATType]string{expr.NATTypeSourceNAT: "SNAT", expr.NATTypeDestNAT: "DNAT"}[e.Type]
		case *expr.Masq:
			action = "MASQUERADE"
		case *expr.Redir:
			action = "REDIRECT"
		case *expr.Notrack:
			action = "NOTRACK"
		case *expr.Meta:
			if e.SourceRegister && e.Key == expr.MetaKeyMARK {
				action = "MARK"
			}
		case *expr.Payload:
			if e.OperationType == expr.PayloadWrite {
				action = "rewrite"
			}
		case *expr.Target:
			if slices.Contains(changingTargets, e.Name) {
				action = e.Name
			}
		}
	}
	return action
}

// legacyCounter is a rule of iptables-legacy that drops or changes packets, with its packet counter.
type legacyCounter struct {
	Rule
	ipv6    bool
	hooks   uint32 // a bit for each hook from which the rule is reached
	packets uint64
}

// legacyCounters reads the rules that drop or change packets from the loaded tables. struct ipt_entry and struct
// ip6t_entry have the hooks in comefrom, after the two offsets, and end with the counters of packets and bytes.
func legacyCounters() map[Rule]legacyCounter {
	all := make(map[Rule]legacyCounter)
	for _, l := range []legacy{legacy4, legacy6} {
		for _, table := range legacyTables(l) {
			info, b, _ := l.load(table) // a rule that cannot be read is not named
			entries, _ := l.split(b)
			r := Rule{Family: l.command, Table: table, Iptables: l.command} // Chain and Position carry over from entry to entry
			for _, e := range entries {
				r.Position++
				r.Policy = false
				r.Action = ""
				// The entry may begin a base chain, or be its policy, which the kernel calls the underflow.
				for hook, name := range builtinChains {
					if info.hooks&(1<<hook) == 0 { // the table has no chain at this hook
						continue
					}
					if e.offset == int(info.entry[hook]) {
						r.Chain = name
						r.Position = 1
					}
					if e.offset == int(info.underflow[hook]) {
						r.Policy = true
					}
				}
				switch {
				case e.target == "ERROR": // this entry begins a user-defined chain, and has its name
					r.Chain = cString(e.data)
					r.Position = 0
					continue
				case slices.Contains(changingTargets, e.target):
					r.Action = e.target
				case !e.drops():
					continue
				}
				all[r] = legacyCounter{
					Rule:    r,
					ipv6:    l.family == nftables.TableFamilyIPv6,
					hooks:   binary.NativeEndian.Uint32(e.head[l.offsetsAt+4:]),
					packets: binary.NativeEndian.Uint64(e.head[l.headerSize-16:]),
				}
			}
		}
	}
	return all
}

// drops reports whether the entry drops, rejects or queues its packets.
func (e legacyEntry) drops() bool {
	if e.target != "" {
		return e.target == "REJECT" || e.target == "NFQUEUE"
	}
	// A standard target stores a verdict as -verdict - 1.
	return len(e.data) >= 4 && int32(binary.NativeEndian.Uint32(e.data)) == -verdictDrop-1
}

// legacyIncreased returns the rules that have counted packets since an earlier reading.
func legacyIncreased(before map[Rule]legacyCounter) (increased []legacyCounter) {
	for r, now := range legacyCounters() {
		if old, ok := before[r]; ok && now.packets > old.packets {
			increased = append(increased, now)
		}
	}
	slices.SortFunc(increased, func(a, b legacyCounter) int {
		return cmp.Or(strings.Compare(a.Table+a.Chain, b.Table+b.Chain), a.Position-b.Position)
	})
	return increased
}

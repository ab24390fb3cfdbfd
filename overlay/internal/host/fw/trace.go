package fw

import (
	"fmt"
	"net/netip"
	"strconv"

	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
)

// TraceConfig selects the packets that a Tracer follows. A Tracer shows which netfilter rule of this host drops or changes
// a packet. The caller sends probe packets, and the Tracer recognises them by Words in their transport header.
type TraceConfig struct {
	Link  string   // the overlay interface
	Links []string // the interfaces whose ingress hook is traced too
	IPv6  bool     // the Tracer follows IPv6 packets instead of IPv4 packets
	Words []Word   // a packet must match one of the words
	// Contain drops the traced packets that are about to enter the overlay, so that they do not reach another site.
	Contain bool
}

// Word is a big-endian number of 32 bits at an offset from the beginning of the transport header.
type Word struct{ Offset, Value uint32 }

// Hook is a netfilter hook. A packet passes hooks in ascending order.
type Hook int

// The hooks. The zero value is before netfilter.
const (
	Ingress Hook = iota + 1
	Prerouting
	Input
	Forward
	Output
	Postrouting
)

func (h Hook) String() string {
	return [...]string{"none", "ingress", "prerouting", "input", "forward", "output", "postrouting"}[h]
}

// Passage records how one packet has traversed netfilter.
type Passage struct {
	First, Last []byte // the IP header and up to 20 bytes of the transport header, at the first and the last event
	Hook        Hook   // the last hook that the packet has entered
	Passed      bool   // the packet has reached the end of Hook
	Out         int    // the index of the interface that routing has chosen; 0 before
	Mark        uint32
	// Drops has the rule that has dropped, rejected or queued the packet. iptables-legacy reports no events, so for its
	// tables Drops has every such rule at Hook whose counter has risen during the trace.
	Drops []Rule
	// Changes are the foreign rules that have translated, marked or rewritten the packet, or exempted it from conntrack.
	Changes []Rule
}

// Rule is a rule of nftables or iptables, or the policy of a chain.
type Rule struct {
	Family, Table, Chain string // as in Finding
	Position             int    // in the chain, from 1; 0 if it is not known
	Handle               uint64 // only for nftables
	Policy               bool   // the Rule is the policy of the chain
	Action               string // what a rule that changes packets does, as an iptables target: DNAT, MARK, NOTRACK
	Ours                 bool   // the rule is in one of our tables
	Iptables             string // the program that manages the chain; "" for nft
}

func (r Rule) String() string {
	rule := fmt.Sprint("rule ", r.Position)
	switch {
	case r.Policy:
		rule = "the policy"
	case r.Iptables == "" || r.Position == 0:
		rule = fmt.Sprint("the rule with handle ", r.Handle)
	}
	if r.Action != "" {
		rule += " (" + r.Action + ")"
	}
	return fmt.Sprintf("%s of chain %s in table %s %s", rule, r.Chain, r.Family, r.Table)
}

// RejectsSource reports whether the rule is our filter for sources that are not announced.
func (r Rule) RejectsSource() bool { return r.Ours && r.Chain == rejectChain }

// StopsLeak reports whether the rule is our filter for unencrypted packets on an uplink.
func (r Rule) StopsLeak() bool { return r.Ours && r.Chain == leakChain }

// Match describes the packets of an Accept command. Only From is required.
type Match struct {
	From     netip.Prefix
	To       netip.Addr
	Out      string // the outgoing interface
	Protocol string // tcp, udp or icmp
	Port     uint16 // of the server
	Reply    bool   // the packets of the server, none of which opens a connection
}

// Accept returns the command that accepts some packets at the beginning of the rule's chain. It returns "" for our own
// tables and for firewalld's, which no other program may change.
func (r Rule) Accept(m Match) string {
	if r.Ours || r.Table == "firewalld" {
		return ""
	}
	ip := "ip"
	icmp := "icmp"
	icmpOption := "--icmp-type"
	if m.From.Addr().Is6() {
		ip = "ip6"
		icmp = "icmpv6"
		icmpOption = "--icmpv6-type"
	}
	port := "dport"
	echo := "echo-request"
	number := strconv.Itoa(int(m.Port))
	if m.Reply {
		port = "sport"
		echo = "echo-reply"
	}
	// The command is built in both syntaxes: words for iptables, and nft for nft.
	words := []string{r.Iptables, "-t", r.Table, "-I", r.Chain}
	nft := fmt.Sprintf("insert rule %s %s %s", r.Family, r.Table, r.Chain)
	add := func(applies bool, forNft string, forIptables ...string) {
		if applies {
			words = append(words, forIptables...)
			nft = nft + " " + forNft
		}
	}
	add(true, ip+" saddr "+m.From.String(), "-s", m.From.String())
	add(m.To.IsValid(), ip+" daddr "+m.To.String(), "-d", m.To.String())
	add(m.Out != "", fmt.Sprintf("oifname %q", m.Out), "-o", m.Out)
	add(m.Protocol == "icmp", icmp+" type "+echo, "-p", icmp, icmpOption, echo)
	add(m.Port != 0, m.Protocol+" "+port+" "+number, "-p", m.Protocol, "--"+port, number)
	add(m.Reply && m.Protocol == "tcp", "tcp flags & (syn|ack) != syn", "!", "--syn")
	add(m.Reply && m.Protocol == "udp", "ct direction reply", "-m", "conntrack", "--ctdir", "REPLY", "--ctstate", "ESTABLISHED")
	add(true, "accept", "-j", "ACCEPT")
	if r.Iptables == "" {
		return finding.Command("nft", nft)
	}
	return finding.Command(words...)
}

// tracePrefix begins the names of the tables of Tracers.
func tracePrefix(link string) string { return TableName(link) + "/trace-" }

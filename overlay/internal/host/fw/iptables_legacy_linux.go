package fw

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"strings"
	"unsafe"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/xt"
	"golang.org/x/sys/unix"
)

// legacy is the kernel interface of iptables-legacy for one address family. Its tables are read whole and converted
// to nftables rules, so that the same code evaluates both kinds of rule.
//
// The kernel returns a table as one block of entries, each of which is a rule: a fixed head with addresses, interfaces and
// protocol, then the matches, and then the target. The block has no structure for chains. A chain is a run of entries,
// and a jump is the byte offset of an entry.
type legacy struct {
	command   string // the name of the program that manages these rules
	namesFile string // file with the names of the tables that are loaded, for the namespace of the calling thread
	family    nftables.TableFamily
	domain    int // of the socket for getsockopt
	level     int // of the socket options

	// Layout of struct ipt_entry (netfilter_ipv4/ip_tables.h) and of struct
	// ip6t_entry (netfilter_ipv6/ip6_tables.h).
	addressesSize int // the size of the addresses and masks at the start of an entry
	offsetsAt     int // the offset of target_offset and next_offset
	headerSize    int // the size of the struct
}

var (
	legacy4 = legacy{
		command: "iptables-legacy", namesFile: "/proc/thread-self/net/ip_tables_names", family: nftables.TableFamilyIPv4,
		domain: unix.AF_INET, level: unix.SOL_IP, addressesSize: 4 * 4, offsetsAt: 88, headerSize: 112,
	}
	legacy6 = legacy{
		command: "ip6tables-legacy", namesFile: "/proc/thread-self/net/ip6_tables_names", family: nftables.TableFamilyIPv6,
		domain: unix.AF_INET6, level: unix.SOL_IPV6, addressesSize: 4 * 16, offsetsAt: 140, headerSize: 168,
	}
)

// legacyTables returns the names of the tables that are loaded. Reading any other table would load that table.
func legacyTables(l legacy) []string {
	b, err := os.ReadFile(l.namesFile)
	if err != nil {
		return nil // the kernel does not have the legacy interface, or it is unused
	}
	return strings.Fields(string(b))
}

// Constants of ip_tables.h, ip6_tables.h and x_tables.h.
const (
	getInfo     = 64 // IPT_SO_GET_INFO
	getEntries  = 65 // IPT_SO_GET_ENTRIES
	nameLen     = 32 // XT_TABLE_MAXNAMELEN
	invertIn    = 1  // IPT_INV_VIA_IN
	invertOut   = 2  // IPT_INV_VIA_OUT
	invertFrom  = 8  // IPT_INV_SRCIP, and 16 for the destination
	invertProto = 64 // XT_INV_PROTO
	flagGoto    = 2  // IPT_F_GOTO, and 4 for IPv6
	flagGoto6   = 4
	extHeader   = 32 // struct xt_entry_match and xt_entry_target: size, name[29], revision
	xtReturn    = -5 // XT_RETURN
)

// legacyInfo is struct ipt_getinfo.
type legacyInfo struct {
	name                  [nameLen]byte
	hooks                 uint32    // a bit for each hook that has a base chain in the table
	entry, underflow      [5]uint32 // for each hook, the offsets of the first rule and of the policy
	entryCount, entrySize uint32    // entrySize is the size of all entries together
}

// legacyEntries is the head of struct ipt_get_entries; the entries follow at a
// multiple of 8 bytes.
type legacyEntries struct {
	name [nameLen]byte
	size uint32
	_    uint32
}

// legacyHook is a base chain of a table.
type legacyHook struct {
	table, chain string
	hook         *nftables.ChainHook // iptables-legacy has the same hook numbers
}

var (
	legacyForward     = legacyHook{"filter", "FORWARD", nftables.ChainHookForward}
	legacyPrerouting  = legacyHook{"nat", "PREROUTING", nftables.ChainHookPrerouting}
	legacyPostrouting = legacyHook{"nat", "POSTROUTING", nftables.ChainHookPostrouting}
)

// read returns a table and its base chain for the hook.
func (l legacy) read(h legacyHook) (*ruleset, *nftables.Chain, error) {
	info, b, err := l.load(h.table)
	if err != nil {
		return nil, nil, err
	}
	return l.decode(h, b, info.entry[*h.hook], info.underflow[*h.hook])
}

// load returns the entries of a table as the kernel has them. It first asks for their size, and then for the entries.
func (l legacy) load(table string) (legacyInfo, []byte, error) {
	fd, err := unix.Socket(l.domain, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.IPPROTO_RAW)
	if err != nil {
		return legacyInfo{}, nil, fmt.Errorf("open a socket: %w", err)
	}
	defer func() { _ = unix.Close(fd) }()
	for range maxReadAttempts {
		var info legacyInfo
		copy(info.name[:], table)
		if err := getsockopt(fd, l.level, getInfo, unsafe.Slice((*byte)(unsafe.Pointer(&info)), unsafe.Sizeof(info))); err != nil {
			return info, nil, fmt.Errorf("%s: read the table %s: %w", l.command, table, err)
		}
		head := legacyEntries{name: info.name, size: info.entrySize}
		const size = unsafe.Sizeof(head)
		b := make([]byte, size+uintptr(info.entrySize))
		copy(b, unsafe.Slice((*byte)(unsafe.Pointer(&head)), size))
		err := getsockopt(fd, l.level, getEntries, b)
		if errors.Is(err, unix.EAGAIN) {
			continue // another process has changed the table between the two calls
		}
		if err != nil {
			return info, nil, fmt.Errorf("%s: read the table %s: %w", l.command, table, err)
		}
		return info, b[size:], nil
	}
	return legacyInfo{}, nil, errRulesetChanging
}

func getsockopt(fd, level, option int, b []byte) error {
	size := uint32(len(b))
	_, _, errno := unix.Syscall6(unix.SYS_GETSOCKOPT, uintptr(fd), uintptr(level), uintptr(option),
		uintptr(unsafe.Pointer(&b[0])), uintptr(unsafe.Pointer(&size)), 0)
	if errno != 0 {
		return errno
	}
	return nil
}

var errEntries = errors.New("entries of the old iptables interface in an unknown form")

// legacyEntry is one entry of a table, split into its parts.
type legacyEntry struct {
	offset int    // from the start of the table; a jump names its destination by this offset
	head   []byte // struct ipt_entry or struct ip6t_entry
	match  []byte // all matches
	target string // the name of the target; "" for a standard verdict or a jump
	data   []byte // the data of the target
}

// split cuts a table into its entries.
func (l legacy) split(table []byte) ([]legacyEntry, error) {
	var all []legacyEntry
	for at := 0; at < len(table); {
		e := table[at:]
		if len(e) < l.headerSize {
			return nil, errEntries
		}
		target := int(binary.NativeEndian.Uint16(e[l.offsetsAt:]))
		next := int(binary.NativeEndian.Uint16(e[l.offsetsAt+2:]))
		if target < l.headerSize || next < target+extHeader || next > len(e) {
			return nil, errEntries
		}
		all = append(all, legacyEntry{
			offset: at, head: e[:l.headerSize], match: e[l.headerSize:target],
			target: cString(e[target+2 : target+extHeader-1]), data: e[target+extHeader : next],
		})
		at += next
	}
	return all, nil
}

func cString(b []byte) string {
	b, _, _ = bytes.Cut(b, []byte{0})
	return string(b)
}

// decode converts a table to chains, and returns the base chain of h. The base chain begins at the offset entry, and
// ends at the offset underflow with an entry that holds the policy. Each user-defined chain begins after an entry with the
// target ERROR, which holds the name of the chain.
func (l legacy) decode(h legacyHook, table []byte, entry, underflow uint32) (*ruleset, *nftables.Chain, error) {
	entries, err := l.split(table)
	if err != nil {
		return nil, nil, err
	}
	t := &nftables.Table{Name: h.table, Family: l.family}
	base := &nftables.Chain{Table: t, Name: h.chain, Hooknum: h.hook}
	rs := newRuleset(nil, []*nftables.Chain{base})
	rs.legacy = l.command
	// The first pass finds the user-defined chains, because a rule may jump to a chain that comes later.
	names := make(map[int]string) // of chains, by the offset of their first rule
	for i, e := range entries {
		if e.target == "ERROR" && i+1 < len(entries) {
			name := cString(e.data)
			names[entries[i+1].offset] = name
			rs.chains[keyOf(t, name)] = &nftables.Chain{Table: t, Name: name}
		}
	}
	// The second pass converts each entry, and appends the rule to its chain.
	current := "" // the chain of the entry; "" for the entries of other base chains, which are left out
	for _, e := range entries {
		if e.target == "ERROR" {
			current = ""
			continue
		}
		if name, ok := names[e.offset]; ok {
			current = name
		}
		if e.offset == int(entry) {
			current = base.Name
		}
		rule, err := l.rule(e, names)
		if err != nil {
			return nil, nil, err
		}
		if current == base.Name && e.offset == int(underflow) {
			policy := nftables.ChainPolicyAccept
			if v, ok := verdictOf(rule); ok && v.Kind == expr.VerdictDrop {
				policy = nftables.ChainPolicyDrop
			}
			base.Policy = &policy
			current = ""
			continue
		}
		if current != "" {
			k := keyOf(t, current)
			rs.rules[k] = append(rs.rules[k], rule)
		}
	}
	if base.Policy == nil {
		return nil, nil, errEntries
	}
	for k := range rs.chains { // an empty chain needs an entry too, or rulesOf would ask nftables for its rules
		rs.rules[k] = append([]*nftables.Rule{}, rs.rules[k]...)
	}
	return rs, base, nil
}

// natRangeSize is the size of struct nf_nat_range (nf_nat.h), with which revisions 1 and 2 of the DNAT target begin.
// Revision 0 is shorter.
const natRangeSize = 40

// rule converts an entry to an nftables rule. names has the user-defined chains by the offset of their first rule.
func (l legacy) rule(e legacyEntry, names map[int]string) (*nftables.Rule, error) {
	r := &nftables.Rule{}
	// After the addresses, the head has two interface names, their two masks, the protocol, and two bytes of flags.
	links := e.head[l.addressesSize:]
	protocol := binary.NativeEndian.Uint16(links[4*unix.IFNAMSIZ:])
	flags := links[4*unix.IFNAMSIZ+2]
	inverted := links[4*unix.IFNAMSIZ+3]
	if l.family == nftables.TableFamilyIPv6 { // a byte for the traffic class is between
		flags = links[4*unix.IFNAMSIZ+3]
		inverted = links[4*unix.IFNAMSIZ+4]
	}
	size := l.addressesSize / 4 // the head begins with the source, the destination, and their two masks
	for i, f := range []addressField{source, destination} {
		addr := e.head[i*size:][:size]
		mask := e.head[(2+i)*size:][:size]
		if len(bytes.Trim(mask, "\x00")) > 0 { // a mask of zeros matches every address
			r.Exprs = append(r.Exprs, loadAddress(byte(l.family), f),
				&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: uint32(size), Mask: mask, Xor: make([]byte, size)},
				// The bit that inverts the destination follows the bit for the source.
				&expr.Cmp{Op: cmpOp(inverted&(invertFrom<<i) != 0), Register: 1, Data: addr})
		}
	}
	for i, key := range []expr.MetaKey{expr.MetaKeyIIFNAME, expr.MetaKeyOIFNAME} {
		mask := links[(2+i)*unix.IFNAMSIZ:][:unix.IFNAMSIZ]
		if n := bytes.Count(mask, []byte{0xff}); n > 0 { // the mask covers the bytes of the name that must match
			name := links[i*unix.IFNAMSIZ:][:n]
			// The bit that inverts the outgoing interface follows the bit for the incoming interface.
			r.Exprs = append(r.Exprs, compareMeta(key, cmpOp(inverted&(invertIn<<i) != 0), name)...)
		}
	}
	if protocol != 0 {
		r.Exprs = append(r.Exprs, compareMeta(expr.MetaKeyL4PROTO, cmpOp(inverted&invertProto != 0), []byte{byte(protocol)})...)
	}
	matches, err := l.matches(e.match)
	if err != nil {
		return nil, err
	}
	r.Exprs = append(r.Exprs, matches...)
	if e.target != "" {
		r.Exprs = append(r.Exprs, l.target(e))
		return r, nil
	}
	if len(e.data) < 4 {
		return nil, errEntries
	}
	isGoto := flags&flagGoto != 0
	if l.family == nftables.TableFamilyIPv6 {
		isGoto = flags&flagGoto6 != 0
	}
	v := int(int32(binary.NativeEndian.Uint32(e.data))) // a verdict if it is negative, or else the offset of a rule
	switch name, isChain := names[v]; {
	case v == xtReturn:
		r.Exprs = append(r.Exprs, &expr.Verdict{Kind: expr.VerdictReturn})
	case v < 0: // a netfilter verdict, stored as -verdict - 1
		r.Exprs = append(r.Exprs, &expr.Verdict{Kind: expr.VerdictKind(-v - 1)})
	case isChain && isGoto:
		r.Exprs = append(r.Exprs, &expr.Verdict{Kind: expr.VerdictGoto, Chain: name})
	case isChain:
		r.Exprs = append(r.Exprs, &expr.Verdict{Kind: expr.VerdictJump, Chain: name})
	} // a rule without a verdict only counts
	return r, nil
}

// matches converts the matches of an entry, each of which is a struct xt_entry_match with its data.
func (l legacy) matches(data []byte) ([]expr.Any, error) {
	var all []expr.Any
	for rest := data; len(rest) > 0; {
		if len(rest) < extHeader {
			return nil, errEntries
		}
		size := int(binary.NativeEndian.Uint16(rest))
		if size < extHeader || size > len(rest) {
			return nil, errEntries
		}
		m := &expr.Match{Name: cString(rest[2 : extHeader-1]), Rev: uint32(rest[extHeader-1])}
		// A match that cannot be decoded evaluates to unknownMatch.
		m.Info, _ = xt.Unmarshal(m.Name, xt.TableFamily(l.family), m.Rev, rest[extHeader:size])
		all = append(all, m)
		rest = rest[size:]
	}
	return all, nil
}

// target converts the named target of an entry. It decodes the data only for DNAT and REDIRECT, because NAT reflection
// repeats such port forwards for the tunnels, and needs their destination. If that data cannot be decoded, the rule is
// not reflected.
func (l legacy) target(e legacyEntry) *expr.Target {
	target := &expr.Target{Name: e.target}
	if e.target == "DNAT" && len(e.data) >= natRangeSize {
		target.Info, _ = xt.Unmarshal(e.target, xt.TableFamily(l.family), 1, e.data)
	}
	if e.target == "REDIRECT" {
		target.Info, _ = xt.Unmarshal(e.target, xt.TableFamily(l.family), 0, e.data)
	}
	return target
}

func cmpOp(inverted bool) expr.CmpOp {
	if inverted {
		return expr.CmpOpNeq
	}
	return expr.CmpOpEq
}

package fw

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// ipVersion has the numbers in which the counting rules for IPv4 and IPv6 differ.
type ipVersion struct {
	family      byte
	icmp        byte // the protocol number of ICMP
	unreachable byte // the ICMP type "destination unreachable"
}

// ipVersions is in the order of the results of Firewall.Transit and Firewall.ExitTransit.
var ipVersions = [2]ipVersion{
	{family: unix.NFPROTO_IPV4, icmp: unix.IPPROTO_ICMP, unreachable: 3},   // RFC 792
	{family: unix.NFPROTO_IPV6, icmp: unix.IPPROTO_ICMPV6, unreachable: 1}, // RFC 4443
}

// countingChain is a chain whose counters are read by name. The kernel does not store the names: a name stands for the
// position of a counter in the chain. A process that builds the same chain can therefore read an adopted table too.
type countingChain[Name comparable] struct {
	chainRules
	positions map[Name]int // the index of each named counter among the counters of the chain
	counters  int          // how many rules have a counter
}

func newCountingChain[Name comparable](chain *nftables.Chain) countingChain[Name] {
	return countingChain[Name]{chainRules: chainRules{chain: chain}, positions: make(map[Name]int)}
}

// add appends a rule, and names the counter of the rule.
func (c *countingChain[Name]) add(name Name, parts ...[]expr.Any) {
	c.positions[name] = c.counters
	c.addUnnamed(parts...)
}

// addUnnamed appends a rule that has no counter, or whose counter is not read.
func (c *countingChain[Name]) addUnnamed(parts ...[]expr.Any) {
	rule := slices.Concat(parts...)
	c.rules = append(c.rules, rule)
	if slices.ContainsFunc(rule, isCounter) {
		c.counters++
	}
}

func isCounter(e expr.Any) bool {
	_, is := e.(*expr.Counter)
	return is
}

// errChainChanged says that a chain is missing, or has other rules than we have installed.
var errChainChanged = errors.New("the chain is missing or has changed")

// read returns the packets of each named counter. The caller holds the lock of f.
func (c countingChain[Name]) read(f *Firewall) (map[Name]uint64, error) {
	return readChains(f, c)
}

// readChains reads the chains in order.
func readChains[Name comparable](f *Firewall, chains ...countingChain[Name]) (map[Name]uint64, error) {
	packets := make(map[Name]uint64)
	for _, c := range chains {
		counters, err := f.readCounters(c.chain.Name)
		if err != nil {
			return nil, fmt.Errorf("read the counters of chain %s: %w", c.chain.Name, err)
		}
		if len(counters) != c.counters {
			return nil, fmt.Errorf("chain %s has %d counters, want %d: %w", c.chain.Name, len(counters), c.counters, errChainChanged)
		}
		for name, position := range c.positions {
			packets[name] = counters[position]
		}
	}
	return packets, nil
}

// readCounters returns the packets of each rule that has a counter, or nothing if another process has changed the chain.
func (f *Firewall) readCounters(chain string) (packets []uint64, _ error) {
	rules, err := f.listRules(f.table, chain)
	if err != nil {
		return nil, err
	}
	installed := f.content.sharedComment(chain)
	for _, r := range rules {
		if !strings.HasPrefix(r.comment, installed) {
			return nil, nil
		}
		counter, err := r.counter()
		if err != nil {
			return nil, err
		}
		if counter != nil {
			packets = append(packets, counter.Packets)
		}
	}
	return packets, nil
}

// counter returns the first counter of the rule, or nil.
func (r listedRule) counter() (counter *expr.Counter, _ error) {
	list, err := netlink.NewAttributeDecoder(r.expressions)
	if err != nil {
		return nil, err
	}
	for counter == nil && list.Next() {
		list.Nested(func(e *netlink.AttributeDecoder) error {
			isCounter := e.Next() && e.Type() == unix.NFTA_EXPR_NAME && e.String() == "counter"
			if !isCounter || !e.Next() { // the data follows the name
				return nil
			}
			counter = new(expr.Counter)
			return expr.Unmarshal(byte(nftables.TableFamilyINet), e.Bytes(), counter)
		})
	}
	return counter, list.Err()
}

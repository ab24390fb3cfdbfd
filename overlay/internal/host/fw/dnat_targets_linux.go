package fw

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"
)

// DNATTargets returns the addresses to which foreign rules translate arriving packets, ascending. complete is false if a
// rule cannot be read, or if the target of a rule is not a constant. DNATTargets changes nothing.
func DNATTargets(link string) (targets []netip.Addr, complete bool, err error) {
	err = inspectRuleset(func(rs *ruleset, chains []*nftables.Chain) {
		rules, legacyErr := destinationNAT(link, rs, chains)
		targets, complete = rules.dnatTargets()
		complete = complete && len(rs.errs) == 0 && legacyErr == nil
	})
	if errors.Is(err, errors.ErrUnsupported) { // the caller asks which targets Egress would drop, and Egress needs nftables
		return nil, true, nil
	}
	if err != nil {
		return nil, false, fmt.Errorf("firewall: %w", err)
	}
	return targets, complete, nil
}

// destinationNAT returns foreignRules with only the chains for DNAT, of nftables and of iptables-legacy.
// If a chain of iptables-legacy cannot be read, destinationNAT returns the error together with all other chains.
func destinationNAT(link string, rs *ruleset, chains []*nftables.Chain) (rules foreignRules, legacyErr error) {
	for _, c := range chains {
		if c.Type == nftables.ChainTypeNAT && isAtHook(c, nftables.ChainHookPrerouting) && !isOurs(c.Table.Name, link) {
			rules.destinationNAT = append(rules.destinationNAT, foreignChain{rs, c})
		}
	}
	for _, l := range []legacy{legacy4, legacy6} {
		if !slices.Contains(legacyTables(l), legacyPrerouting.table) {
			continue
		}
		legacyRules, base, err := l.read(legacyPrerouting)
		if err != nil {
			legacyErr = errors.Join(legacyErr, err)
			continue
		}
		rules.destinationNAT = append(rules.destinationNAT, foreignChain{legacyRules, base})
	}
	return rules, legacyErr
}

// dnatTargets returns the results of DNATTargets. It evaluates the rules for a packet of which only the address family is
// known, and so finds every DNAT rule that some packet may reach.
func (r foreignRules) dnatTargets() (targets []netip.Addr, complete bool) {
	unchanged := netip.IPv6Loopback() // stands for the target of REDIRECT, and of a rule that translates only the port
	complete = true
	for _, family := range []byte{unix.NFPROTO_IPV4, unix.NFPROTO_IPV6} {
		for _, rule := range r.dnatRules(packet{family: family}) {
			switch addr := rule.target(unchanged, unchanged).addr; {
			case !addr.IsValid():
				complete = false
			case addr != unchanged:
				targets = append(targets, addr)
			}
		}
	}
	slices.SortFunc(targets, netip.Addr.Compare)
	return slices.Compact(targets), complete
}

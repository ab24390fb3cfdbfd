package policy

import (
	"net/netip"
	"slices"
)

// The texts of the rules that an exit adds to the ACL. Peers read them in verdicts.
const (
	RuleExitNetworks = "offerExit: the exit's own networks are not the internet"
	RuleExitAddress  = "offerExit: the exit's public address is open only at forwarded ports that are known to admit every source"
)

// ClosedAtExit has the addresses of an exit's host that are not granted. The two lists do not overlap.
type ClosedAtExit struct {
	Networks []netip.Prefix // only the exit itself knows them
	Public   []netip.Prefix // single addresses, including that of a NAT in front of the host
}

func (c ClosedAtExit) all() []netip.Prefix { return slices.Concat(c.Networks, c.Public) }

// EnforcedAt is At with the built-in deny rules by which an exit opens nothing but the internet:
//
//   - An exit denies access to the networks of its host that are not granted.
//   - An exit denies access to its public addresses, because it cannot know which ports an upstream firewall closes.
//     There are two exceptions: the ports that the host forwards for the whole internet, and the flows that a rule of the
//     ACL allows for exactly such an address.
func EnforcedAt(self Member, acl []Rule, senders []Member) Filter {
	filter := At(self, withExitRules(self, acl), senders)
	public := self.Closed.Public
	if !self.isExit() || len(public) == 0 {
		return filter
	}
	// The public addresses get a second filter, which is skipped for forwarded ports. It has the allow rules of the ACL for
	// exactly these addresses, and then a deny rule for each address.
	allowsPublicAddress := func(r Rule) bool { return r.Allow && slices.Contains(public, r.To.Prefix) }
	rules := slices.DeleteFunc(slices.Clone(acl), func(r Rule) bool { return !allowsPublicAddress(r) })
	for _, p := range public {
		rules = append(rules, Rule{To: Who{Prefix: p}, Text: RuleExitAddress, OnlyForwarded: true})
	}
	filter.Public = new(At(self, rules, senders))
	return filter
}

// withExitRules puts the rules that close the networks of an exit before an ACL.
func withExitRules(self Member, acl []Rule) []Rule {
	if !self.isExit() {
		return acl
	}
	var rules []Rule
	for _, p := range self.Closed.Networks { // These networks may include the subnet of a host tunnel.
		rules = append(rules, Rule{To: Who{Prefix: p}, Text: RuleExitNetworks, OnlyForwarded: true})
	}
	return append(rules, acl...)
}

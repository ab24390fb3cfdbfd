package fw

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/internal/finding"
)

// Diagnose returns the firewall chains of others that drop the packets which are
// forwarded between the overlay interface, or an attached one, and all of the LANs'
// interfaces. It reads the rules and follows a new TCP connection through them, once
// in each direction; it changes nothing. What it cannot decide, such as rules about
// particular addresses, makes a finding uncertain. The interfaces need not exist.
// Errors are those of Open, except ErrForeignTable; findings that were made before
// an error are returned with it.
func Diagnose(link string, attached, lans []string) (found []Finding, err error) {
	for _, own := range append([]string{link}, attached...) {
		more, e := diagnoseLink(link, own, lans)
		found, err = append(found, more...), errors.Join(err, e)
	}
	return found, err
}

func diagnoseLink(overlay, link string, lans []string) ([]Finding, error) {
	if err := checkLink(link); err != nil {
		return nil, fmt.Errorf("firewall: %w", err)
	}
	var found []Finding
	for _, l := range []legacy{legacy4, legacy6} {
		if f, ok := diagnoseLegacy(l, link, lans); ok {
			found = append(found, f)
		}
	}
	more, err := diagnoseChains(overlay, func(rs *ruleset, base *nftables.Chain) (Finding, bool) {
		if !isAt(base, nftables.ChainHookForward) {
			return Finding{}, false
		}
		return diagnoseChain(rs, base, link, lans)
	})
	found = append(found, more...)
	if err != nil && !errors.Is(err, errors.ErrUnsupported) { // without nftables there are no nftables rules
		return found, fmt.Errorf("firewall: %w", err)
	}
	return found, nil
}

// chainCheck says what is wrong with a chain, if anything.
type chainCheck func(*ruleset, *nftables.Chain) (Finding, bool)

// diagnoseChains runs a check on all chains of others, in one version of the ruleset.
func diagnoseChains(link string, check chainCheck) (found []Finding, err error) {
	var k kernel
	err = k.steady(func() (err error) { found, err = k.diagnose(link, check); return err })
	return found, err
}

func (k kernel) diagnose(link string, check chainCheck) ([]Finding, error) {
	c, err := k.conn()
	if err != nil {
		return nil, err
	}
	chains, err := c.ListChains()
	if err != nil {
		return nil, fmt.Errorf("list chains: %w", kernelError(err))
	}
	var found []Finding
	rs := newRuleset(c, chains)
	for _, base := range chains {
		if isOurs(base.Table.Name, link) {
			continue
		}
		if f, ok := check(rs, base); ok {
			found = append(found, f)
		}
	}
	if err := errors.Join(rs.errs...); transient(err) {
		return nil, err
	}
	return found, nil
}

// diagnoseLegacy looks at the rules of the old iptables interface. A table that
// is there and cannot be read is enough for an uncertain finding.
func diagnoseLegacy(l legacy, link string, lans []string) (Finding, bool) {
	if !slices.Contains(legacyTables(l), "filter") {
		return Finding{}, false
	}
	rs, base, err := l.read(legacyForward)
	if err != nil {
		return Finding{
			Family: l.command, Table: "filter", Chain: "FORWARD",
			Why: fmt.Sprintf("rules of the old iptables interface may drop packets forwarded from and to %s, and cannot be read: %v", link, err),
			Fix: insertCommands(l.command, "FORWARD", link, true, true),
		}, true
	}
	f, ok := diagnoseChain(rs, base, link, lans)
	f.Family = l.command
	return f, ok
}

// isAt reports whether a chain sees the IP packets at a hook.
func isAt(c *nftables.Chain, hook *nftables.ChainHook) bool {
	switch c.Table.Family {
	case nftables.TableFamilyIPv4, nftables.TableFamilyIPv6, nftables.TableFamilyINet:
		return c.Hooknum != nil && *c.Hooknum == *hook
	}
	return false
}

// diagnoseChain follows packets of both directions and of every family that
// the chain sees.
func diagnoseChain(rs *ruleset, base *nftables.Chain, link string, lans []string) (Finding, bool) {
	f := Finding{Family: familyName(base.Table.Family), Table: base.Table.Name, Chain: base.Name}
	var in, out bool
	var why string
	for _, p := range packetsFor(base.Table.Family, link) {
		o := rs.followToAll(base, p, lans)
		if !o.drop {
			continue
		}
		in, out = in || p.in == link, out || p.out == link
		f.Certain4 = f.Certain4 || !o.maybe && p.family == unix.NFPROTO_IPV4
		f.Certain6 = f.Certain6 || !o.maybe && p.family == unix.NFPROTO_IPV6
		f.Certain = f.Certain4 || f.Certain6
		if why == "" {
			why = o.why
		}
	}
	if !in && !out {
		return Finding{}, false
	}
	f.Why = fmt.Sprintf("%s drops packets forwarded %s", why, direction(in, out, link))
	if !f.Certain {
		f.Why += ", unless one of its rules about particular packets accepts them"
	}
	f.Fix = fixCommand(rs, base, link, in, out)
	return f, true
}

// followToAll follows a packet with each LAN as the interface that it lacks. Only a drop for all LANs counts.
func (rs *ruleset) followToAll(base *nftables.Chain, p packet, lans []string) (all outcome) {
	if len(lans) == 0 {
		return rs.follow(base, p)
	}
	for _, lan := range lans {
		q := p
		if p.in == "" {
			q.in, q.inIndex = lan, indexOf(lan)
		} else {
			q.out, q.outIndex = lan, indexOf(lan)
		}
		o := rs.follow(base, q)
		if !o.drop {
			return o
		}
		all = outcome{drop: true, maybe: all.maybe || o.maybe, why: o.why}
	}
	return all
}

// indexOf returns the index of an interface, or 0 if there is none of that name.
func indexOf(link string) uint32 {
	i, err := net.InterfaceByName(link)
	if err != nil {
		return 0
	}
	return uint32(i.Index)
}

func direction(in, out bool, link string) string {
	switch {
	case in && out:
		return "from and to " + link
	case in:
		return "from " + link
	}
	return "to " + link
}

func familyName(f nftables.TableFamily) string {
	switch f {
	case nftables.TableFamilyIPv4:
		return "ip"
	case nftables.TableFamilyIPv6:
		return "ip6"
	case nftables.TableFamilyINet:
		return "inet"
	case nftables.TableFamilyNetdev:
		return "netdev"
	case nftables.TableFamilyBridge:
		return "bridge"
	}
	return fmt.Sprint(byte(f))
}

func packetsFor(family nftables.TableFamily, link string) []packet {
	families := []byte{unix.NFPROTO_IPV4, unix.NFPROTO_IPV6}
	switch family {
	case nftables.TableFamilyIPv4:
		families = families[:1]
	case nftables.TableFamilyIPv6:
		families = families[1:]
	}
	index := indexOf(link)
	var all []packet
	for _, family := range families {
		all = append(all,
			packet{family: family, in: link, inIndex: index},
			packet{family: family, out: link, outIndex: index})
	}
	return all
}

// fixCommand returns the command that lets the given directions pass, for the tool that manages the
// chain.
func fixCommand(rs *ruleset, base *nftables.Chain, link string, in, out bool) string {
	iptables := rs.iptables(base)
	isFilter := iptables != "" && base.Table.Name == "filter" && base.Name == "FORWARD"
	switch {
	case base.Table.Name == "firewalld":
		// One option a command: firewalld takes no two that add something.
		return fmt.Sprintf("firewall-cmd --permanent --zone=trusted --add-interface=%s && "+
			"firewall-cmd --permanent --new-policy=planetmesh && "+
			"firewall-cmd --permanent --policy=planetmesh --set-target=ACCEPT && "+
			"firewall-cmd --permanent --policy=planetmesh --add-ingress-zone=ANY && "+
			"firewall-cmd --permanent --policy=planetmesh --add-egress-zone=trusted && "+
			"firewall-cmd --reload", link)
	case isFilter && rs.has(base, "ufw-user-forward"), isFilter && rs.has(base, "ufw6-user-forward"):
		return both("ufw route allow in on "+link, "ufw route allow out on "+link, in, out)
	case isFilter && rs.has(base, "DOCKER-USER"):
		return insertCommands(iptables, "DOCKER-USER", link, in, out)
	case isFilter:
		return insertCommands(iptables, "FORWARD", link, in, out)
	}
	return both(insertRule(base, `iifname "`+link+`"`), insertRule(base, `oifname "`+link+`"`), in, out)
}

// iptables returns the program that would manage a chain with a name of iptables, or "" for a table of both families.
func (rs *ruleset) iptables(base *nftables.Chain) string {
	return cmp.Or(rs.legacy, map[nftables.TableFamily]string{
		nftables.TableFamilyIPv4: "iptables", nftables.TableFamilyIPv6: "ip6tables",
	}[base.Table.Family])
}

// insertRule returns the nft command that accepts packets at the start of a chain.
func insertRule(c *nftables.Chain, match string) string {
	return finding.Command("nft", fmt.Sprintf("insert rule %s %s %s %s accept", familyName(c.Table.Family), c.Table.Name, c.Name, match))
}

func insertCommands(iptables, chain, link string, in, out bool) string {
	return both(
		fmt.Sprintf("%s -I %s -i %s -j ACCEPT", iptables, chain, link),
		fmt.Sprintf("%s -I %s -o %s -j ACCEPT", iptables, chain, link), in, out)
}

func both(forIn, forOut string, in, out bool) string {
	switch {
	case in && out:
		return forIn + " && " + forOut
	case in:
		return forIn
	}
	return forOut
}

// ruleset is what the kernel has, read when it is needed.
type ruleset struct {
	legacy string // command for rules of the old interface, all of which are here
	conn   *nftables.Conn
	chains map[chainKey]*nftables.Chain
	rules  map[chainKey][]*nftables.Rule
	sets   map[setKey][]nftables.SetElement
	errs   []error
}

type chainKey struct {
	family      nftables.TableFamily
	table, name string
}

type setKey chainKey

func newRuleset(c *nftables.Conn, chains []*nftables.Chain) *ruleset {
	rs := &ruleset{
		conn:   c,
		chains: make(map[chainKey]*nftables.Chain),
		rules:  make(map[chainKey][]*nftables.Rule),
		sets:   make(map[setKey][]nftables.SetElement),
	}
	for _, ch := range chains {
		rs.chains[keyOf(ch.Table, ch.Name)] = ch
	}
	return rs
}

func keyOf(t *nftables.Table, name string) chainKey { return chainKey{t.Family, t.Name, name} }

// has reports whether a chain of that name is in the same table.
func (rs *ruleset) has(beside *nftables.Chain, name string) bool {
	return rs.chains[keyOf(beside.Table, name)] != nil
}

// undecided stands for rules that cannot be read: they may accept anything.
var undecided = &nftables.Rule{Exprs: []expr.Any{&expr.Range{}, &expr.Verdict{Kind: expr.VerdictAccept}}}

func (rs *ruleset) rulesOf(c *nftables.Chain) []*nftables.Rule {
	k := keyOf(c.Table, c.Name)
	rules, ok := rs.rules[k]
	if !ok {
		var err error
		if rules, err = rs.conn.GetRules(c.Table, c); err != nil {
			rs.errs = append(rs.errs, fmt.Errorf("list rules of %s %s %s: %w", familyName(k.family), k.table, k.name, err))
		}
		if err != nil { // one that the library does not know, such as expr.Ct with a direction
			rules = []*nftables.Rule{undecided}
		}
		rs.rules[k] = rules
	}
	return rules
}

func (rs *ruleset) elementsOf(t *nftables.Table, set string) []nftables.SetElement {
	k := setKey(keyOf(t, set))
	elements, ok := rs.sets[k]
	if !ok {
		var err error
		if elements, err = rs.conn.GetSetElements(&nftables.Set{Table: t, Name: set}); err != nil {
			rs.errs = append(rs.errs, fmt.Errorf("list set %s of %s %s: %w", set, familyName(k.family), k.table, err))
		}
		rs.sets[k] = elements
	}
	return elements
}

// verdictOf says what a rule does once it matches; ok is false for a rule that
// only counts, logs or changes the packet. A verdict that comes out of a map is
// not among these.
func verdictOf(r *nftables.Rule) (v expr.Verdict, ok bool) {
	for _, e := range r.Exprs {
		switch e := e.(type) {
		case *expr.Verdict:
			return *e, true
		case *expr.Reject:
			return expr.Verdict{Kind: expr.VerdictDrop}, true
		case *expr.Queue:
			return expr.Verdict{Kind: expr.VerdictQueue}, true
		case *expr.Target:
			if e.Name == "REJECT" {
				return expr.Verdict{Kind: expr.VerdictDrop}, true
			}
			if e.Name == "NFQUEUE" {
				return expr.Verdict{Kind: expr.VerdictQueue}, true
			}
		}
	}
	return expr.Verdict{}, false
}

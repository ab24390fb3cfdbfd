package policy

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/diagnostics/inputerr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
)

// ParseLocal reads the local rules of a gateway of an organisation. Their Line is zero, and their Text begins with their number.
// In an allow rule, a site without an organisation is a site of the gateway's organisation.
//
// An allow rule admits a certificate only at the client's own gateway. Any other gateway learns late that an address has
// changed hands. The client's gateway closes that gap for the signed rules (ClientsAt), but does not know the local rules.
func ParseLocal(organisation string, lines []string) (rules []Rule, err error) {
	for i, line := range lines {
		first := len(rules)
		rules, _, err = appendRules(rules, 0, wordsOf(line), nil)
		if err == nil && strings.Contains(strings.TrimSpace(line), "\n") {
			err = inputerr.Value("several lines", "one rule")
		}
		if err != nil {
			return nil, fmt.Errorf("local rule %d: %w", i+1, err)
		}
		for j := first; j < len(rules); j++ {
			r := &rules[j]
			r.Text = fmt.Sprintf("%s%d: %s", localPrefix, i+1, r.Text)
			lacksOrganisation := r.To.Site != "" && r.To.Organisation == ""
			if r.Allow && r.Outbound && lacksOrganisation {
				return nil, fmt.Errorf("local rule %d: %w", i+1, inputerr.Value(r.To.plain(), "site:ORGANISATION/NAME"))
			}
			if r.Allow && r.From.Site != "" {
				r.From.Organisation = cmp.Or(r.From.Organisation, organisation)
				r.From.ownClient = r.From.Certificate != ""
			}
		}
	}
	return rules, nil
}

// ExemptionOfRemoteClient returns the first local rule that exempts an OpenVPN client of another site than site from a later
// deny rule, or "". Such a rule matches no connection; see ParseLocal.
func ExemptionOfRemoteClient(site string, lines []string) string {
	exemption := ""
	for _, line := range lines {
		rules, _ := ParseLocal("", []string{line}) // an invalid line has no rules
		for _, r := range rules {
			if !r.Allow && exemption != "" {
				return exemption
			}
			if r.From.ownClient && r.From.Site != site && !r.Outbound {
				exemption = cmp.Or(exemption, line)
			}
		}
	}
	return ""
}

// SignedForm returns the lines of a signed ACL that admit the present other organisations to the member at, as its local rule
// does. text is the Text of that rule. A signed rule for the internet applies to every exit, so it needs withInternet.
func (m Mesh) SignedForm(at Member, text string, withInternet bool) (lines []string) {
	_, line, _ := strings.Cut(text, ": ")
	rules, err := ParseLocal(m.Organisation, []string{line})
	if err != nil || !rules[0].Allow || rules[0].Outbound {
		return nil
	}
	service := wordsOf(line)[5:]
	for _, from := range m.foreignSources(rules[0].From) {
		for _, to := range at.signedDestinations(rules[0].To, withInternet && at.isExit()) {
			lines = append(lines, strings.Join(append([]string{"allow from", from, "to", to}, service...), " "))
		}
	}
	return lines
}

// foreignSources returns the words for what a source has of the present other organisations.
func (m Mesh) foreignSources(w Who) (words []string) {
	isForeign := func(member Member) bool { return member.Organisation != m.Organisation && member.isDestination(w) }
	switch {
	case w == Who{}:
		for _, organisation := range m.OtherOrganisations() {
			words = append(words, "org:"+organisation)
		}
	case w.Certificate != "", !slices.ContainsFunc(m.Members, isForeign):
	case w.Site != "":
		words = append(words, "site:"+w.Organisation+"/"+w.Site)
	default:
		words = append(words, w.plain())
	}
	return words
}

// signedDestinations returns the words for what a destination has of the member's site, and with withInternet of the internet.
func (m Member) signedDestinations(w Who, withInternet bool) (words []string) {
	switch {
	case !m.is(w):
	case w.DNS:
		words = append(words, "dns:"+m.Site)
	case w.Prefix.IsValid():
		prefixes := cidr.Intersect([]netip.Prefix{w.Prefix}, m.Prefixes)
		if withInternet {
			prefixes = append(prefixes, cidr.Difference([]netip.Prefix{w.Prefix}, m.NotInternet)...)
		}
		for _, p := range prefixes {
			words = append(words, p.String())
		}
	case w.Named():
		words = append(words, w.plain())
	default: // any, or the internet
		if !w.Internet {
			words = append(words, "site:"+m.Site)
		}
		if withInternet {
			words = append(words, "internet")
		}
	}
	return words
}

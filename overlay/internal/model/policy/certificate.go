package policy

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
)

// A rule may name an OpenVPN client by the common name of its certificate, as in cert:zurich/alice. Packets carry only
// addresses, so the client's gateway publishes the client's addresses under a hash of that name (Member.Clients).
// Each gateway replaces the name in the rule by those addresses. A client without known addresses matches nothing.

func (r Rule) namesCertificate() bool { return r.From.Certificate != "" || r.To.Certificate != "" }

// NamesCertificateAt reports whether the rules name an OpenVPN client of a site.
func NamesCertificateAt(site string, rules []Rule) bool {
	return slices.ContainsFunc(rules, func(r Rule) bool { return r.From.isCertificateAt(site) || r.To.isCertificateAt(site) })
}

func (w Who) isCertificateAt(site string) bool { return w.Certificate != "" && w.Site == site }

// CertificatesAt returns the hashed common names of those OpenVPN clients of a site that the rules name.
func CertificatesAt(site string, rules []Rule) map[record.NameHash]bool {
	names := make(map[record.NameHash]bool)
	for _, r := range rules {
		for _, w := range []Who{r.From, r.To} {
			if w.isCertificateAt(site) {
				names[record.HashName(w.Certificate)] = true
			}
		}
	}
	return names
}

// resolveCertificates replaces each rule for a certificate by a rule for each address and prefix of that client.
func resolveCertificates(rules []Rule, self Member, others []Member) (out []Rule) {
	if !slices.ContainsFunc(rules, Rule.namesCertificate) {
		return rules
	}
	mesh := Mesh{Organisation: self.Organisation, Members: append(slices.Clip(others), self)}
	for _, r := range rules {
		destinations := mesh.resolve(r.To, self.OwnClients)
		for _, r.From = range mesh.resolve(r.From, self.OwnClients) {
			for _, r.To = range destinations {
				out = append(out, r)
			}
		}
	}
	return out
}

// resolve returns an end for each address and prefix of the client that w names, or w itself if w names no certificate.
// It accepts the addresses of a client only from the named site of the policy's own organisation.
//
// own are the clients of the gateway that applies the rule. That gateway knows who has their addresses now, so another
// gateway of the site cannot claim those addresses for another name.
func (m Mesh) resolve(w Who, own []record.Client) (out []Who) {
	if w.Certificate == "" {
		return []Who{w}
	}
	name := record.HashName(w.Certificate)
	var prefixes, taken []netip.Prefix
	for _, c := range own {
		if c.Name != name {
			taken = append(taken, c.Prefix)
		}
	}
	for _, member := range m.Members {
		if member.Organisation != m.Organisation || member.Site != w.Site {
			continue
		}
		for _, c := range member.Clients {
			switch {
			case c.Name != name:
			case slices.Contains(own, c):
				// The longest prefix wins, so a longer prefix of another client does not belong to this one.
				isNoLonger := func(p netip.Prefix) bool { return p.Bits() <= c.Prefix.Bits() }
				prefixes = append(prefixes, cidr.Subtract(c.Prefix, slices.DeleteFunc(slices.Clone(taken), isNoLonger))...)
			case !w.ownClient:
				prefixes = append(prefixes, cidr.Subtract(c.Prefix, taken)...)
			}
		}
	}
	if w.Prefix.IsValid() {
		prefixes = cidr.Intersect(prefixes, []netip.Prefix{w.Prefix})
	}
	for _, p := range cidr.Sorted(prefixes) {
		out = append(out, Who{Prefix: p, Holder: w.Holder})
	}
	return out
}

// intersectClient returns what the OpenVPN client that one end names has in common with another end. The result keeps the
// certificate, because its addresses change while the rule stays.
func intersectClient(client, other Who) []Who {
	both := client
	both.Organisation = cmp.Or(client.Organisation, other.Organisation)
	both.Prefix = other.Prefix
	both.Holder = other.Holder
	both.ownClient = client.ownClient || other.ownClient
	atOtherSite := !Member{Organisation: both.Organisation, Site: both.Site}.is(other)
	isOtherClient := other.Certificate != "" && record.HashName(other.Certificate) != record.HashName(client.Certificate)
	if atOtherSite || isOtherClient || other.Internet {
		return nil
	}
	return []Who{both}
}

// checkLocalSource warns if the source of a local rule is a certificate that is no client of the gateway self.
func checkLocalSource(r Rule, self Member) string {
	name := record.HashName(r.From.Certificate)
	isOwn := self.is(r.From) && slices.ContainsFunc(self.OwnClients, func(c record.Client) bool { return c.Name == name })
	if r.From.Certificate == "" || isOwn {
		return ""
	}
	return fmt.Sprintf("%s has no address at this gateway, and only its own gateway knows who has an address now; "+
		"unless the client connects here, put the rule into the signed policy", r.From.plain())
}

// checkCertificate warns if w names a client whose addresses are not known.
func (l *linter) checkCertificate(w Who) string {
	w.ownClient = false // LocalWarnings knows the gateway
	switch {
	case l.resolve(w, nil) != nil:
		return ""
	case !l.isOwn(w):
		return fmt.Sprintf("this organisation has no site %s now", w.Site)
	}
	return fmt.Sprintf("no address of %s is known yet; its gateway publishes the addresses once the signed ACL names the client and the client has connected", w.plain())
}

package policy

import (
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
		destinations := mesh.resolve(r.To)
		for _, r.From = range mesh.resolve(r.From) {
			for _, r.To = range destinations {
				out = append(out, r)
			}
		}
	}
	return out
}

// resolve returns an end for each address and prefix of the client that w names, or w itself if w names no certificate.
// It accepts the addresses of a client only from the named site of the policy's own organisation.
func (m Mesh) resolve(w Who) (out []Who) {
	if w.Certificate == "" {
		return []Who{w}
	}
	name := record.HashName(w.Certificate)
	var prefixes []netip.Prefix
	for _, member := range m.Members {
		for _, c := range member.Clients {
			if c.Name == name && member.Organisation == m.Organisation && member.Site == w.Site {
				prefixes = append(prefixes, c.Prefix)
			}
		}
	}
	for _, p := range cidr.Sorted(prefixes) {
		out = append(out, Who{Prefix: p})
	}
	return out
}

// checkCertificate warns if w names a client whose addresses are not known.
func (l *linter) checkCertificate(w Who) string {
	switch {
	case l.resolve(w) != nil:
		return ""
	case !l.isOwn(w):
		return fmt.Sprintf("this organisation has no site %s now", w.Site)
	}
	return fmt.Sprintf("no address of %s is known yet; its gateway publishes the addresses once the signed ACL names the client and the client has connected", w.plain())
}

package conf

import (
	"cmp"
	"encoding/hex"
	"regexp"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/internal/text/yamldoc"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// This file reads the keys that limit what a gateway accepts from other members: trustEphemeral, accept and policySigners.

var (
	organisationName = regexp.MustCompile(`^[a-z0-9][a-z0-9.-]{0,62}$`)
	// qualifiedSite matches SITE or ORGANISATION/SITE.
	qualifiedSite = regexp.MustCompile(`^([a-z0-9][a-z0-9.-]{0,62}/)?[a-z0-9][a-z0-9.-]{0,62}$`)
	gatewayID     = regexp.MustCompile(`^[0-9a-f]{32}$`)
)

// trustEphemeral reads the sites whose ephemeral members may request here what permanent members may, such as
// measurements. An ephemeral member is a gateway that is a member only while it runs.
func (p *parser) trustEphemeral(out *[]string) yamldoc.Read {
	return func(n *yaml.Node, field string) {
		p.List(n, field, "a list of sites", maxAccept, func(n *yaml.Node, field string) {
			var site string
			p.Matched(&site, "SITE or ORGANISATION/SITE in lower case", qualifiedSite.MatchString)(n, field)
			*out = append(*out, site)
		})
	}
}

// accept reads the gateway's own import filter, which limits the prefixes and domains that it takes from other sites.
func (p *parser) accept(n *yaml.Node, field string) []core.Import {
	imports := ReadImports(&p.Reader, n, field)
	// Package overlay imports everything if the list is empty. That is not what [] suggests, so an empty list is a fault.
	p.notEmpty(n, field, "prefixes that may be installed; without this line all authorised ones may")
	return imports
}

// ReadImports reads an import filter. An item is a bare prefix, or a mapping such as {prefix: 10.10.0.0/16, from: eth} or
// {domain: corp.example}. The optional key "from" names the organisation that must announce the prefix or the domain.
func ReadImports(p *yamldoc.Reader, n *yaml.Node, field string) (out []core.Import) {
	first := map[string]string{}
	p.List(n, field, "a list of prefixes", maxAccept, func(n *yaml.Node, field string) {
		var entry core.Import
		prefix := func(n *yaml.Node, f string) { entry.Prefix, _ = p.Prefix(n, f) }
		if n.Kind == yaml.MappingNode {
			// The mapping needs either "prefix:" or "domain:". Variant adds the second form to the JSON schema.
			p.Variant("{domain: corp.example}")
			subject := yamldoc.Required("prefix", "\"prefix:\" with "+yamldoc.WantPrefix+", or \"domain:\"", prefix)
			for pair := range slices.Chunk(n.Content, 2) {
				if pair[0].Value == "domain" {
					subject = yamldoc.Required("domain", wantDomain, readDomain(p, &entry.Domain))
				}
			}
			p.Mapping(n, field, "",
				subject,
				yamldoc.Optional("from", p.Matched(&entry.From, "the name of an organisation in lower case", organisationName.MatchString)),
			)
		} else {
			prefix(n, field)
		}
		key := strings.TrimSuffix(cmp.Or(entry.Domain, entry.Prefix.String())+" from "+entry.From, " from ") // SUBJECT [from ORGANISATION]
		hasSubject := entry.Prefix.IsValid() || entry.Domain != ""
		if hasSubject && p.Unique(first, key, field, "each prefix once") {
			out = append(out, entry)
		}
	})
	return out
}

// policySigners reads the IDs of the issuers that may sign the ACL.
func (p *parser) policySigners(out *[]core.GatewayID) yamldoc.Read {
	return func(n *yaml.Node, field string) {
		p.List(n, field, "a list of gateway IDs", maxAccept, func(n *yaml.Node, field string) {
			var text string
			p.Matched(&text, "the ID of an issuer, 32 hex digits, as in meshd status --json", gatewayID.MatchString)(n, field)
			if id, err := hex.DecodeString(text); err == nil && len(id) == len(core.GatewayID{}) {
				*out = append(*out, core.GatewayID(id))
			}
		})
		p.notEmpty(n, field, "the IDs of the issuers that may sign the ACL")
	}
}

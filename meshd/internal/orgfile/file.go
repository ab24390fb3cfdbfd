// Package orgfile reads and writes the organisation file (docs/reference/organisation-file.md). It does no I/O.
//
// An organisation is a part of a mesh with its own address range and ACL. Its YAML file is printed by meshd export, edited
// by the operator, and put into effect by meshd apply. The file has:
//
//   - issuers: the gateways that admit and revoke members.
//   - imports: the prefixes and domains of other organisations that members use.
//   - the ACL, and its default verdict.
//   - sites, with their gateways and pools. A pool is a prefix of which each joining member gets one address.
//   - the base: a comment that names the version of the organisation at the export.
//
// A file without the key sites says nothing about the members. So nil stands for that missing key, and an empty slice for an empty list.
package orgfile

import (
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/internal/text/plaintext"
	"github.com/planetmesh/planetmesh/internal/text/yamldoc"
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// File is an organisation file. Source has the file's name and the first line of its ACL, for messages about the ACL.
type File struct {
	core.OrganisationFile
	Source core.FileSource
}

// MaxSize is the limit of a file in bytes.
const MaxSize = 4 << 20

// Limits of lists.
const (
	maxEntries  = 6144
	maxPrefixes = 64
	maxDomains  = 16
)

var (
	namePattern = regexp.MustCompile(`^[a-z0-9]([a-z0-9.-]{0,61}[a-z0-9])?$`)
	keyPattern  = regexp.MustCompile(`^[0-9a-f]{32}$`)
)

// parser reads the YAML nodes of one file. The embedded Reader collects the faults, so that all are reported at once.
// In its methods, field is the path of a value, such as sites[2].name.
type parser struct {
	yamldoc.Reader
	names  map[string]string // maps "site NAME" and "gateway NAME" to the field that first has the name
	grants []grant           // the prefixes of all gateways and pools that were read so far
}

// grant is a prefix that the file gives to a site.
type grant struct {
	site   string // the field of the site, such as sites[2]
	prefix netip.Prefix
}

const wantFile = "the output of meshd export"

// Parse reads a file. The error is a yamldoc.Faults, whose entries begin with name.
func Parse(name string, text []byte) (File, error) {
	p := &parser{Reader: yamldoc.Reader{Report: yamldoc.Report{File: name}}, names: make(map[string]string)}
	f := File{Source: core.FileSource{File: name}}
	if root := p.Document(text, wantFile); root != nil {
		p.file(&f, root)
	} else if p.Err() == nil {
		p.Fault("", "the file is empty", wantFile)
	}
	// If the file lists the sites, an issuer that it names without a key must be a gateway of one of these sites.
	for i, issuer := range f.Issuers {
		byNameOnly := issuer.Gateway != "" && issuer.Key == ""
		inSite := p.names["gateway "+issuer.Gateway] != ""
		if f.Sites != nil && byNameOnly && !inSite {
			p.Fault(fmt.Sprintf("issuers[%d]", i), issuer.Gateway+" is in no site", "a gateway that sites lists")
		}
	}
	if err := p.Err(); err != nil {
		return f, err
	}
	var err error
	f.Base, err = readBase(name, text)
	return f, err
}

// JSONSchema describes the organisation file for editors.
func JSONSchema() *yamldoc.Schema {
	p := new(parser)
	s := p.Schema(func(n *yaml.Node, _ string) { p.file(new(File), n) })
	return s.LinkKeys("organisation-file").OfFile("The organisation file of meshd")
}

func (p *parser) file(f *File, root *yaml.Node) {
	p.Mapping(root, "", wantFile,
		yamldoc.Required("organisation", `"organisation:" with its name`, p.name(&f.Organisation)),
		yamldoc.Required("issuers", `"issuers:" with a list of gateways`, list(p, &f.Issuers, maxEntries, p.issuer)),
		yamldoc.Required("default", `"default: deny" or "default: allow"`, yamldoc.Choice(&p.Reader, &f.DefaultDeny, Verdict, true, false)),
		yamldoc.Optional("imports", func(n *yaml.Node, field string) {
			f.Imports = conf.ReadImports(&p.Reader, n, field)
		}),
		yamldoc.Optional("acl", func(n *yaml.Node, field string) {
			f.ACL, _ = p.Scalar(n, field, `"acl: |" and the rules in the next lines`)
			if n.Style == yaml.LiteralStyle {
				f.Source.ACLLine = n.Line + 1 // the rules begin below "acl: |"
			}
		}),
		yamldoc.Optional("sites", list(p, &f.Sites, maxEntries, p.site)),
	)
}

// basePrefix begins the line with the base. The base names the version of the organisation at the export, so that an issuer
// can refuse a stale file. It is a YAML comment.
const basePrefix = "# meshd base: "

var basePattern = regexp.MustCompile(`^[1-9][0-9]{0,11}-[0-9a-f]{8}$`)

// BaseLine returns the comment line that gives a file this base.
func BaseLine(base string) string { return basePrefix + base }

// readBase returns the base of a file, or "".
func readBase(name string, text []byte) (base string, _ error) {
	for n, line := range strings.Split(plaintext.Typed(string(text)), "\n") {
		value, found := strings.CutPrefix(line, strings.TrimSpace(basePrefix))
		value = strings.TrimSpace(value)
		switch {
		case !found: // any other line
		case base != "":
			return "", fmt.Errorf("%s:%d: a second base: want one base, which is the earlier one after a merge", name, n+1)
		case !basePattern.MatchString(value):
			return "", fmt.Errorf("%s:%d: base %.40q: want the value that meshd export or meshd plan has printed", name, n+1, value)
		default:
			base = value
		}
	}
	return base, nil
}

// Verdict returns the value of the key "default" for an ACL that denies or allows by default.
func Verdict(deny bool) string {
	if deny {
		return "deny"
	}
	return "allow"
}

// list reads a list into a slice that is not nil.
func list[T any](p *parser, out *[]T, most int, item func(*yaml.Node, string) T) yamldoc.Read {
	return func(n *yaml.Node, field string) {
		*out = []T{}
		p.List(n, field, "a list", most, func(n *yaml.Node, field string) { *out = append(*out, item(n, field)) })
	}
}

func (p *parser) name(out *string) yamldoc.Read {
	return p.Matched(out, "a name of up to 63 lower-case letters, digits, hyphens and dots", namePattern.MatchString)
}

// uniqueName declares the key "name" of a site or a gateway, as kind says. No two of one kind may have the same name.
func (p *parser) uniqueName(kind string, out *string) yamldoc.Key {
	return yamldoc.Required("name", `"name:" with the name of the `+kind, func(n *yaml.Node, field string) {
		p.name(out)(n, field)
		if *out != "" {
			p.Unique(p.names, kind+" "+*out, field, "each "+kind+" once")
		}
	})
}

// issuer reads an item of "issuers": the name of a gateway, or a mapping with the name and the key.
func (p *parser) issuer(n *yaml.Node, field string) (s core.Signer) {
	if n.Kind != yaml.MappingNode {
		p.name(&s.Gateway)(n, field)
		return s
	}
	p.Mapping(n, field, "",
		yamldoc.Required("gateway", `"gateway:" with its name`, p.name(&s.Gateway)),
		yamldoc.Optional("key", p.Matched(&s.Key, "32 hex digits, as in meshd export", keyPattern.MatchString)),
	)
	return s
}

// site reads an item of "sites". Here and below, the parameter site is the field of that item. A pool without a name
// gets the site's name.
func (p *parser) site(n *yaml.Node, site string) (s core.DeclaredSite) {
	p.Mapping(n, site, `"name:" with "gateways:" or "pools:"`,
		p.uniqueName("site", &s.Name),
		yamldoc.Optional("gateways",
			list(p, &s.Gateways, maxEntries, func(n *yaml.Node, field string) core.DeclaredGateway { return p.gateway(n, field, site) })),
		yamldoc.Optional("pools",
			list(p, &s.Pools, maxEntries, func(n *yaml.Node, field string) core.DeclaredPool { return p.pool(n, field, site) })),
	)
	for i := range s.Pools {
		if s.Pools[i].Name == "" {
			s.Pools[i].Name = s.Name
		}
	}
	return s
}

func (p *parser) gateway(n *yaml.Node, field, site string) (g core.DeclaredGateway) {
	p.Mapping(n, field, `"name:" and "prefixes:"`,
		p.uniqueName("gateway", &g.Name),
		yamldoc.Optional("prefixes", list(p, &g.Prefixes, maxPrefixes, func(n *yaml.Node, field string) netip.Prefix { return p.grant(n, field, site) })),
		yamldoc.Optional("relay", p.Bool(&g.Relay)),
		yamldoc.Optional("exit", p.Bool(&g.Exit)),
		yamldoc.Optional("domains", list(p, &g.Domains, maxDomains, func(n *yaml.Node, field string) (domain string) {
			p.name(&domain)(n, field)
			return domain
		})),
	)
	for i, prefix := range g.Prefixes {
		if slices.ContainsFunc(g.Prefixes[:i], prefix.Overlaps) {
			p.Fault(field, fmt.Sprintf("%v overlaps another prefix of the gateway", prefix), "only the wider prefix")
		}
	}
	return g
}

func (p *parser) pool(n *yaml.Node, field, site string) (pool core.DeclaredPool) {
	p.Mapping(n, field, `"prefix:" with the addresses of its members`,
		yamldoc.Optional("name", p.name(&pool.Name)),
		yamldoc.Optional("prefix", func(n *yaml.Node, field string) { pool.Prefix = p.grant(n, field, site) }),
		yamldoc.Optional("ephemeral", p.Bool(&pool.Ephemeral)),
		yamldoc.Optional("leaf", p.Bool(&pool.Leaf)),
	)
	// An ephemeral member is a member only while it runs. A leaf is an ephemeral member that connects only on demand.
	pool.Ephemeral = pool.Ephemeral || pool.Leaf
	return pool
}

// grant reads a prefix that no other site of the file may overlap.
func (p *parser) grant(n *yaml.Node, field, site string) netip.Prefix {
	prefix, _ := p.Prefix(n, field) // after a fault, the prefix is invalid and overlaps nothing
	overlapsInOtherSite := func(g grant) bool { return g.site != site && g.prefix.Overlaps(prefix) }
	if i := slices.IndexFunc(p.grants, overlapsInOtherSite); i >= 0 {
		p.Fault(field, fmt.Sprintf("%v overlaps %v of %s", prefix, p.grants[i].prefix, p.grants[i].site), "each address in one site")
	}
	p.grants = append(p.grants, grant{site, prefix})
	return prefix
}

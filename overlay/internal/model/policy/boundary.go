package policy

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"net/netip"
	"strings"

	"github.com/planetmesh/planetmesh/overlay/internal/model/wire"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// Boundary is the part of an organisation's document that applies to other organisations: the default verdict and the
// imports. An issuer signs the Boundary as the last lines of the ACL, with the default verdict as plain rules:
//
//	#= document
//	#= imports: 10.10.0.0/16@eth eth.internal@
//	allow from org:uni to any
//	deny from any to any
type Boundary struct {
	Deny    bool               // other organisations are denied if no rule matches
	Imports []meshtypes.Import // the prefixes and domains that are accepted from other organisations; nil, in a stored policy, means all
}

// FormatImport returns an entry as the signed policy has it, such as 10.10.0.0/16@eth.
func FormatImport(i meshtypes.Import) string {
	return cmp.Or(i.Domain, i.Prefix.String()) + "@" + i.From
}

const (
	markDocument = "\n#= document\n"
	markImports  = "#= imports:"
)

// DenyOthers returns the two rules that end the ACL of a gateway that denies other organisations by default. The first
// rule allows the gateway's own organisation, and the second denies all other sources. why names the cause of that default.
func DenyOthers(organisation, why string) []Rule {
	return []Rule{
		{Text: "no rule matches, and the source is of this organisation", Allow: true, From: Who{Organisation: organisation}},
		{Text: "no rule allows this source, and " + why},
	}
}

// ListsImports reports whether b limits what is accepted from other organisations, as every document does. b may be nil.
func (b *Boundary) ListsImports() bool { return b != nil && b.Imports != nil }

// Rules returns the rules that enforce the default verdict after the ACL. A nil b, or the default allow, needs no rules.
func (b *Boundary) Rules(organisation string) []Rule {
	if b == nil || !b.Deny {
		return nil
	}
	return DenyOthers(organisation, "the default of the organisation is deny")
}

// Append appends the lines of the Boundary to signed, which is the result of File.Signed. b may be nil.
func (b *Boundary) Append(signed, organisation string) (string, error) {
	if strings.Contains(signed, markDocument) {
		return "", fmt.Errorf("the line %q is reserved: remove that line and all lines after it", strings.TrimSpace(markDocument))
	}
	if b == nil {
		return signed, nil
	}
	signed += markDocument + b.lines(organisation)
	if _, err := Parse("", signed); err != nil { // gateways apply the limits to the whole text
		return "", fmt.Errorf("the ACL is too long: with the imports, and with %d rules for the default deny, "+
			"it may have %d rules and %d KiB; join ports into ranges, or delete rules", DefaultRules, MaxRules, MaxText>>10)
	}
	return signed, nil
}

// DefaultRules is how many of MaxRules the default deny takes.
const DefaultRules = 2

// lines returns the signed form of the Boundary, which follows markDocument.
func (b *Boundary) lines(organisation string) string {
	var out strings.Builder
	if b.Imports != nil {
		out.WriteString(markImports)
		for _, i := range b.Imports {
			out.WriteString(" " + FormatImport(i))
		}
		out.WriteString("\n")
	}
	if b.Deny {
		fmt.Fprintf(&out, "allow from org:%s to any\ndeny from any to any\n", organisation)
	}
	return out.String()
}

// CutBoundary is the inverse of Append. A text that Append has not written is an ACL without a Boundary.
func CutBoundary(text, organisation string) (signed string, _ *Boundary) {
	signed, lines, found := strings.Cut(text, markDocument)
	if !found {
		return text, nil
	}
	b := new(Boundary)
	rules := lines
	if imports, ok := strings.CutPrefix(lines, markImports); ok {
		imports, rules, _ = strings.Cut(imports, "\n")
		b.Imports = []meshtypes.Import{}
		for word := range strings.FieldsSeq(imports) {
			subject, from, _ := strings.Cut(word, "@")
			if p, err := netip.ParsePrefix(subject); err == nil {
				b.Imports = append(b.Imports, meshtypes.Import{Prefix: p.Masked(), From: from})
			} else if wire.CheckName(subject) == nil {
				b.Imports = append(b.Imports, meshtypes.Import{Domain: subject, From: from})
			}
		}
	}
	b.Deny = rules != "" // only the default deny is written as rules
	// The parsing above is lenient. The lines are a Boundary only if Append would write exactly these lines.
	if b.lines(organisation) != lines {
		return text, nil
	}
	return signed, b
}

// Digest identifies an ACL, as the operator wrote it, together with the Boundary, which may be nil.
func (b *Boundary) Digest(acl, organisation string) string {
	if b != nil {
		acl += markDocument + b.lines(organisation)
	}
	return fmt.Sprintf("%x", sha256.Sum256([]byte(acl)))
}

// String describes the Boundary for the audit log.
func (b *Boundary) String() string {
	verdict := "allow"
	if b.Deny {
		verdict = "deny"
	}
	if b.Imports == nil {
		return "default " + verdict + ", imports all"
	}
	imports := make([]string, len(b.Imports))
	for n, i := range b.Imports {
		imports[n] = FormatImport(i)
	}
	return fmt.Sprintf("default %s, imports %v", verdict, imports)
}

// Closed returns the Boundary with which every organisation begins. It denies other organisations, and imports nothing.
func Closed() Boundary { return Boundary{Deny: true, Imports: []meshtypes.Import{}} }

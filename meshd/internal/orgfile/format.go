package orgfile

import (
	"fmt"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/internal/text/yamldoc"
	"github.com/planetmesh/planetmesh/overlay"
)

// Format returns the text that Parse reads. Each issuer, import, gateway and pool has one line, for short diffs.
// The lines of outside become comments at the top, where they stay out of the way of a script that appends a site.
func Format(f overlay.OrganisationFile, outside []string) string {
	var b strings.Builder
	if f.Base != "" {
		fmt.Fprintln(&b, BaseLine(f.Base))
	}
	b.WriteString(yamldoc.Modeline("organisation")) // scripts expect the base in the first line
	if len(outside) > 0 {
		b.WriteString("# No file sets these:\n")
	}
	for _, line := range outside {
		fmt.Fprintln(&b, "#  ", line)
	}
	fmt.Fprintf(&b, "organisation: %s\nissuers:\n", scalar(f.Organisation))
	for _, i := range f.Issuers {
		fmt.Fprintf(&b, "  - %s\n", mapping(text("gateway", i.Gateway), text("key", i.Key)))
	}
	fmt.Fprintf(&b, "default: %s\n", Verdict(f.DefaultDeny))
	b.WriteString(FormatImports(f.Imports))
	b.WriteString(formatACL(f.ACL))
	if f.Sites != nil {
		b.WriteString("sites:\n")
	}
	for _, s := range f.Sites {
		fmt.Fprintf(&b, "  - name: %s\n", scalar(s.Name))
		writeList(&b, "gateways", s.Gateways, formatGateway)
		writeList(&b, "pools", s.Pools, formatPool)
	}
	return b.String()
}

func writeList[T any](b *strings.Builder, key string, entries []T, format func(T) string) {
	if len(entries) > 0 {
		fmt.Fprintf(b, "    %s:\n", key)
	}
	for _, entry := range entries {
		fmt.Fprintf(b, "      - %s\n", format(entry))
	}
}

// FormatImports returns the lines of the key imports.
func FormatImports(imports []overlay.Import) string {
	if imports == nil {
		return ""
	}
	if len(imports) == 0 {
		return "imports: []\n"
	}
	var b strings.Builder
	b.WriteString("imports:\n")
	for _, i := range imports {
		subject := text("domain", i.Domain)
		if i.Prefix.IsValid() {
			subject = text("prefix", i.Prefix.String())
		}
		fmt.Fprintf(&b, "  - %s\n", mapping(subject, text("from", i.From)))
	}
	return b.String()
}

// formatACL writes a literal block if that keeps every byte, and else a quoted string.
func formatACL(acl string) string {
	if acl == "" {
		return ""
	}
	body := strings.ReplaceAll("\n"+strings.TrimSuffix(acl, "\n"), "\n", "\n  ") + "\n"
	for _, header := range []string{"|", "|-", "|2+", "|2-"} {
		block := "acl: " + header + body
		var read map[string]string
		if yaml.Unmarshal([]byte(block), &read) == nil && read["acl"] == acl {
			return block
		}
	}
	return "acl: " + strconv.Quote(acl) + "\n"
}

func formatGateway(g overlay.DeclaredGateway) string {
	return mapping(text("name", g.Name), sequence("prefixes", g.Prefixes), flag("relay", g.Relay), flag("exit", g.Exit), sequence("domains", g.Domains))
}

func formatPool(p overlay.DeclaredPool) string {
	var prefix string
	if p.Prefix.IsValid() {
		prefix = p.Prefix.String()
	}
	return mapping(text("name", p.Name), text("prefix", prefix), flag("ephemeral", p.Ephemeral), flag("leaf", p.Leaf))
}

// mapping joins the results of text, flag and sequence, which are empty for a zero value.
func mapping(pairs ...string) string {
	return "{" + strings.TrimPrefix(strings.Join(pairs, ""), ", ") + "}"
}

func text(key, value string) string {
	if value == "" {
		return ""
	}
	return ", " + key + ": " + scalar(value)
}

func flag(key string, set bool) string {
	if !set {
		return ""
	}
	return ", " + key + ": true"
}

func sequence[T any](key string, values []T) string {
	if len(values) == 0 {
		return ""
	}
	var words []string
	for _, v := range values {
		words = append(words, scalar(fmt.Sprint(v)))
	}
	return ", " + key + ": [" + strings.Join(words, ", ") + "]"
}

// scalar quotes a name or a prefix that YAML would not read as a string.
func scalar(word string) string {
	if plain, err := yaml.Marshal(word); err == nil && string(plain) == word+"\n" && !strings.Contains(word, ":") {
		return word
	}
	return strconv.Quote(word)
}

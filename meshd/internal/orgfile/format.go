package orgfile

import (
	"fmt"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/internal/text/yamldoc"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// Format returns the text that Parse reads. Each issuer, import, gateway and pool has one line, for short diffs.
// outside describes the settings that are in effect but cannot be set through an organisation file. Its lines become
// comments at the top, where they stay out of the way of a script that appends a site.
func Format(f core.OrganisationFile, outside []string) string {
	var b strings.Builder
	if f.Base != "" {
		fmt.Fprintln(&b, BaseLine(f.Base))
	}
	b.WriteString(yamldoc.Modeline("organisation")) // after the base, which scripts expect in the first line
	if len(outside) > 0 {
		b.WriteString("# No file sets these:\n")
	}
	for _, line := range outside {
		fmt.Fprintln(&b, "#  ", line)
	}
	fmt.Fprintf(&b, "organisation: %s\nissuers:\n", scalar(f.Organisation))
	for _, i := range f.Issuers {
		fmt.Fprintf(&b, "  - %s\n", mapping(textPair("gateway", i.Gateway), textPair("key", i.Key)))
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

// writeList writes a key of a site with one line for each entry. It writes nothing for an empty list.
func writeList[T any](b *strings.Builder, key string, entries []T, format func(T) string) {
	if len(entries) > 0 {
		fmt.Fprintf(b, "    %s:\n", key)
	}
	for _, entry := range entries {
		fmt.Fprintf(b, "      - %s\n", format(entry))
	}
}

// FormatImports returns the lines of the key imports.
func FormatImports(imports []core.Import) string {
	if len(imports) == 0 {
		return "imports: []\n"
	}
	var b strings.Builder
	b.WriteString("imports:\n")
	for _, i := range imports {
		subject := textPair("domain", i.Domain)
		if i.Prefix.IsValid() {
			subject = textPair("prefix", i.Prefix.String())
		}
		fmt.Fprintf(&b, "  - %s\n", mapping(subject, textPair("from", i.From)))
	}
	return b.String()
}

// formatACL returns the lines of the key acl. It tries the headers of a literal block until YAML reads back exactly the
// same text. If no header does that, it uses a quoted string.
func formatACL(acl string) string {
	if acl == "" {
		return ""
	}
	body := strings.ReplaceAll("\n"+strings.TrimSuffix(acl, "\n"), "\n", "\n  ") + "\n"
	// In a header, "-" drops the final line break, "+" keeps trailing empty lines, and "2" gives the indentation.
	for _, header := range []string{"|", "|-", "|2+", "|2-"} {
		block := "acl: " + header + body
		var read map[string]string
		if yaml.Unmarshal([]byte(block), &read) == nil && read["acl"] == acl {
			return block
		}
	}
	return "acl: " + strconv.Quote(acl) + "\n"
}

func formatGateway(g core.DeclaredGateway) string {
	return mapping(textPair("name", g.Name), listPair("prefixes", g.Prefixes),
		flagPair("relay", g.Relay), flagPair("exit", g.Exit), listPair("domains", g.Domains))
}

func formatPool(p core.DeclaredPool) string {
	var prefix string
	if p.Prefix.IsValid() {
		prefix = p.Prefix.String()
	}
	return mapping(textPair("name", p.Name), textPair("prefix", prefix), flagPair("ephemeral", p.Ephemeral), flagPair("leaf", p.Leaf))
}

// mapping returns a YAML mapping in flow style. Each pair is a result of textPair, flagPair or listPair: ", KEY: VALUE"
// with a leading comma, or "" for a zero value.
func mapping(pairs ...string) string {
	return "{" + strings.TrimPrefix(strings.Join(pairs, ""), ", ") + "}"
}

func textPair(key, value string) string {
	if value == "" {
		return ""
	}
	return ", " + key + ": " + scalar(value)
}

func flagPair(key string, set bool) string {
	if !set {
		return ""
	}
	return ", " + key + ": true"
}

func listPair[T any](key string, values []T) string {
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

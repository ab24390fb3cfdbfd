package policy

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/model/wire"
)

// File is a parsed policy.
//
// An issuer signs a File as plain rules, and all other syntax is in comments. Gateways store and compare that text, so
// its form must not change. A line of the operator that is no plain rule follows "#> ", and its expansion ends in " #=":
//
//	#> group web = site:a, site:b
//	allow from site:a to any tcp 443 #=
//	allow from site:b to any tcp 443 #=
//	#> allow from group:web to any tcp 443
//
//	#= sites: planet/a uni/b
//
// The last line of the example binds each site name to its organisation; see Bind.
//
// Some rules cannot be expanded into plain rules (Rule.Extended). Such a rule follows "#= rule: ". After a rule that
// denies the internet comes a plain rule for each public range.
type File struct {
	Name, Text string
	Rules      []Rule
	Tests      []Rule            // Allow is the expected verdict
	Sites      map[string]string // the organisation to which the allow rules bind each site name
	Qualified  map[string]string // the organisation ORG of each site NAME that a deny rule writes as site:ORG/NAME

	expanded string                  // the signed text, without the bindings at its end
	holders  map[netip.Prefix]Holder // from the line that begins with markHolders, and from the "bind" lines
	groups   map[string][]Who
	members  int // the number of members of all groups together
}

// The comments of a signed text.
const (
	markSource    = "#> "         // begins a line as the operator wrote it
	markGenerated = " #=\n"       // ends a line that was generated from such a line
	markSites     = "#= sites:"   // begins the line with File.Sites
	markHolders   = "#= holders:" // begins the line with the holders of prefixes
	markExtended  = "#= rule: "   // begins an Extended rule
)

// maxMessages limits the errors and the warnings about one file.
const maxMessages = 10

// ParseFile reads a policy. The error has a line for each mistake, which begins with name.
func ParseFile(name, text string) (*File, error) { return ParsePart(name, text, 1) }

// ParsePart is ParseFile for a policy that begins at a line of a larger file.
func ParsePart(name, text string, firstLine int) (*File, error) {
	if len(text) > MaxText {
		return nil, fmt.Errorf("%s: %d bytes: want %d at most", name, len(text), MaxText)
	}
	f := &File{Name: name, Text: text, Sites: make(map[string]string), Qualified: make(map[string]string), groups: make(map[string][]Who)}
	var errs []error
	var expanded strings.Builder
	bound := make(map[string]string) // the organisation of each site, from the line that begins with markSites
	f.holders = make(map[netip.Prefix]Holder)
	n := firstLine - 1
	for line := range strings.Lines(text) {
		n++
		if sites, ok := strings.CutPrefix(line, markSites); ok {
			for word := range strings.FieldsSeq(sites) {
				if w, err := parseWho("site:" + word); err == nil {
					bound[w.Site] = w.Organisation
				}
			}
		}
		f.readHolders(line)
		signed, err := f.addLine(n, strings.TrimPrefix(line, markExtended))
		expanded.WriteString(signed)
		if err != nil && len(errs) < maxMessages {
			errs = append(errs, fmt.Errorf("%s:%d: %w", name, n, err))
		}
	}
	if errs != nil {
		return nil, errors.Join(errs...)
	}
	f.expanded = expanded.String()
	f.Bind(func(site string) string { return bound[site] })
	f.BindPrefixes(func(netip.Prefix) Holder { return "" }) // applies only the holders that the text names
	return f, nil
}

// Parse returns the rules of a policy.
func Parse(name, text string) ([]Rule, error) {
	f, err := ParseFile(name, text)
	if err != nil {
		return nil, err
	}
	return f.Rules, nil
}

// addLine parses line n, and adds its group, binding, test or rules to f. It returns the text that is signed for the line.
func (f *File) addLine(n int, line string) (signed string, err error) {
	words := wordsOf(line)
	switch {
	case len(words) == 0:
		return line, nil
	case words[0] == "group":
		return markSource + line, f.addGroup(words)
	case words[0] == "bind":
		return markSource + line, f.addBinding(words)
	case words[0] == "test":
		f.Tests, _, err = appendRules(f.Tests, n, words[1:], f.groups)
		return markSource + line, err
	}
	first := len(f.Rules)
	var pairs []Rule
	if f.Rules, pairs, err = appendRules(f.Rules, n, words, f.groups); err != nil {
		return "", err
	}
	for i := first; i < len(f.Rules); i++ {
		if err := f.noteOrganisation(&f.Rules[i]); err != nil {
			return "", err
		}
	}
	if !slices.ContainsFunc(words, isNewSyntax) && !pairs[0].Extended() {
		return line, nil // every release understands the line as it is
	}
	var out strings.Builder
	for _, r := range pairs {
		writeExpanded(&out, r, words)
		if out.Len() > MaxText {
			return "", errTooLong
		}
	}
	return out.String() + markSource + line, nil
}

// noteOrganisation records the organisation in f.Sites or f.Qualified, if r names a site as site:ORGANISATION/NAME.
// Only the remote end counts, which is the source of an inbound rule and the destination of an outbound rule.
func (f *File) noteOrganisation(r *Rule) error {
	w := r.remote()
	if w.Site == "" || w.Organisation == "" {
		return nil
	}
	if !r.Allow {
		// The rule denies the site name in every organisation.
		f.Qualified[w.Site] = w.Organisation
		w.Organisation = ""
		return nil
	}
	if earlier := f.Sites[w.Site]; earlier != "" && earlier != w.Organisation {
		return fmt.Errorf("an earlier line has site:%s/%s: want one organisation for a site", earlier, w.Site)
	}
	f.Sites[w.Site] = w.Organisation
	return nil
}

// writeExpanded writes the generated lines for one source and destination of the line that has the given words.
func writeExpanded(out *strings.Builder, r Rule, words []string) {
	from := slices.Index(words, "from")
	write := func(to string) {
		ends := []string{"from", r.From.plain(), "to", to}
		line := slices.Concat(words[:from], ends, words[from+len(ends):])
		out.WriteString(strings.Join(line, " ") + markGenerated)
	}
	if r.Extended() {
		out.WriteString(markExtended)
	}
	write(r.To.plain())
	if r.Inbound() && r.To.Internet && !r.Allow && !r.namesCertificate() {
		// Gateways compare the signed text, so it keeps a plain deny rule for each public range.
		for _, p := range site.Internet {
			write(p.String())
		}
	}
}

var errTooLong = fmt.Errorf("want %d bytes at most after the groups are expanded", MaxText)

// isNewSyntax reports whether a word of a rule names a group, a certificate or a site with its organisation.
// A plain rule has no such word.
func isNewSyntax(word string) bool {
	qualifiedSite := strings.HasPrefix(word, "site:") && strings.Contains(word, "/")
	return strings.HasPrefix(word, "group:") || strings.HasPrefix(word, "cert:") || qualifiedSite
}

// addGroup reads the line "group NAME = MEMBER, MEMBER".
func (f *File) addGroup(words []string) error {
	if len(words) < 4 || words[2] != "=" || wire.CheckName(words[1]) != nil {
		return fmt.Errorf("%.60q: want group NAME = MEMBER, MEMBER", strings.Join(words, " "))
	}
	if f.groups[words[1]] != nil {
		return fmt.Errorf("group %s is defined twice: want one line for it", words[1])
	}
	var group []Who
	for word := range strings.FieldsSeq(strings.ReplaceAll(strings.Join(words[3:], " "), ",", " ")) {
		members, err := parseMembers(word, f.groups)
		if err != nil {
			return err
		}
		f.members += len(members)
		if f.members > MaxRules {
			return fmt.Errorf("want %d members at most in all groups together", MaxRules)
		}
		group = append(group, members...)
	}
	f.groups[words[1]] = group
	if group == nil {
		return fmt.Errorf("group %s is empty: want a member", words[1])
	}
	return nil
}

// Bind ties each site name in an allow rule to one organisation, so that another organisation cannot gain access by
// creating a site of that name. An organisation that the file names wins. Otherwise owner returns the organisation,
// or "" to leave the site unbound.
func (f *File) Bind(owner func(site string) string) {
	for i, r := range f.Rules {
		w := f.Rules[i].remote()
		if !r.Allow || w.Site == "" {
			continue
		}
		if organisation := cmp.Or(f.Sites[w.Site], owner(w.Site)); organisation != "" {
			f.Sites[w.Site] = organisation
			w.Organisation = organisation
		}
	}
}

// Signed returns the text that an issuer signs.
func (f *File) Signed() (string, error) {
	text := f.expanded + f.holdersLine()
	if len(f.Sites) > 0 {
		words := []string{markSites}
		for _, site := range slices.Sorted(maps.Keys(f.Sites)) {
			words = append(words, f.Sites[site]+"/"+site)
		}
		text += "\n" + strings.Join(words, " ") + "\n"
	}
	if len(text) > MaxText {
		return "", fmt.Errorf("%s: %w", f.Name, errTooLong)
	}
	// The expanded text may exceed MaxRules, although the operator's text does not.
	if _, err := ParseFile(f.Name, text); err != nil {
		return "", fmt.Errorf("%s: want %d rules at most; a rule that denies the internet counts as %d", f.Name, MaxRules, len(site.Internet)+1)
	}
	return text, nil
}

// ParseSigned is the inverse of Signed: it returns the File as the operator wrote it. If the signed text was edited,
// its comments may contradict its rules. ParseSigned then parses the text as it is.
func ParseSigned(name, signed string) (*File, error) {
	plain, err := ParseFile(name, signed)
	if err != nil {
		return nil, err
	}
	if f, err := ParseFile(name, sourceOf(signed)); err == nil {
		f.Bind(func(site string) string { return plain.Sites[site] })
		f.BindPrefixes(func(p netip.Prefix) Holder { return plain.holders[p] })
		if again, _ := f.Signed(); again == signed { // after an error, again is empty
			return f, nil
		}
	}
	return plain, nil
}

// sourceOf recovers the operator's text from a signed text. It drops the bindings at the end and the generated lines.
func sourceOf(signed string) string {
	body := signed
	for _, mark := range []string{markSites, markHolders} {
		if i := strings.LastIndex(body, "\n"+mark); i >= 0 {
			body = body[:i]
		}
	}
	var source strings.Builder
	for line := range strings.Lines(body) {
		text, isSource := strings.CutPrefix(line, markSource)
		if isSource || !strings.HasSuffix(line, markGenerated) {
			source.WriteString(text)
		}
	}
	return source.String()
}

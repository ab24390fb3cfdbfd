package declared

import (
	"crypto/sha256"
	"encoding/base64"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// Line is one statement about an organisation, such as a rule or a grant. The layout of a file does not change its lines.
// Examples of Text are "issuer gw-zurich", "default: deny" and "grant to gw-lima: relay".
type Line struct {
	Text   string
	Holder string // the gateway or pool that the line is about, if any
	isACL  bool   // the line is part of the ACL; the order of all other lines has no meaning
}

// LineID is a hash of a Line.
type LineID string

// aclMark begins the ID of a line of the ACL, so that the ID alone shows whether the position of the line matters.
// Base64 does not have this character.
const aclMark = "."

// ID returns the hash of the line.
func (l Line) ID() LineID {
	sum := sha256.Sum256([]byte(l.Text))
	id := base64.RawStdEncoding.EncodeToString(sum[:6])
	if l.isACL {
		return LineID(aclMark + id)
	}
	return LineID(id)
}

// IDs returns the hashes of some lines.
func IDs(lines []Line) []LineID {
	ids := make([]LineID, len(lines))
	for i, l := range lines {
		ids[i] = l.ID()
	}
	return ids
}

// Lines returns all statements about the organisation.
func (o Organisation) Lines() (lines []Line) {
	add := func(holder string, words ...string) {
		lines = append(lines, Line{Text: strings.Join(words, " "), Holder: holder})
	}
	for _, name := range o.Issuers {
		add("", "issuer", name)
	}
	if o.Boundary.Deny {
		add("", "default: deny")
	} else {
		add("", "default: allow")
	}
	for _, i := range o.Boundary.Imports {
		// PREFIX@ORGANISATION becomes "PREFIX from ORGANISATION".
		add("", "import", strings.Replace(strings.TrimSuffix(policy.FormatImport(i), "@"), "@", " from ", 1))
	}
	for line := range strings.Lines(o.ACL) {
		rule, _, _ := strings.Cut(line, "#")
		if words := strings.Fields(rule); len(words) > 0 {
			lines = append(lines, Line{Text: strings.Join(words, " "), isACL: true})
		}
	}
	for _, s := range o.Sites {
		for _, g := range s.Gateways {
			add(g.Name, "gateway", g.Name, "of site", s.Name)
			for _, grant := range grantWords(g) {
				lines = append(lines, grantLine(g, grant))
			}
		}
		for _, p := range s.Pools {
			lines = append(lines, SitePool{s.Name, p}.line())
		}
	}
	return lines
}

func grantLine(g meshtypes.DeclaredGateway, grant string) Line {
	return Line{Text: "grant to " + g.Name + ": " + grant, Holder: g.Name}
}

func (p SitePool) line() Line { return Line{Text: p.String(), Holder: p.Name} }

// grantWords returns a text for each prefix, role and domain of the gateway.
func grantWords(g meshtypes.DeclaredGateway) (words []string) {
	for _, p := range g.Prefixes {
		words = append(words, p.String())
	}
	if g.Relay {
		words = append(words, "relay")
	}
	if g.Exit {
		words = append(words, "exit")
	}
	for _, d := range g.Domains {
		words = append(words, "domain "+d)
	}
	return words
}

// Edit says what happens to a line.
type Edit string

// The edits, as a plan prints them.
const (
	Added   Edit = "+"
	Removed Edit = "-"
	Moved   Edit = "~"
)

// Change is a line that differs between two descriptions.
type Change struct {
	Edit Edit
	Line
}

// String returns the line after the sign of its edit.
func (c Change) String() string {
	if c.Edit == Moved {
		return "~ move: " + c.Text
	}
	return string(c.Edit) + " " + c.Text
}

// Changes returns the lines that are added, removed or moved from before to after. It ignores the sites unless after has sites.
func Changes(before, after Organisation) (changes []Change) {
	if after.Sites == nil {
		before.Sites = nil
	}
	old, next := before.Lines(), after.Lines()
	edits := editsBetween(IDs(old), IDs(next))
	for _, l := range slices.Concat(old, next) {
		if edit, differs := edits[l.ID()]; differs {
			changes = append(changes, Change{edit, l})
			delete(edits, l.ID()) // a moved line is in both lists, and is reported once
		}
	}
	return changes
}

// editsBetween returns the edit of each line that differs between two lists. A line that only one list has is added or
// removed. To find moved lines, the function takes the ACL lines that both lists have, and compares their positions.
// If two rules are swapped, both count as moved. Comparing after with before therefore finds the same lines.
func editsBetween(before, after []LineID) map[LineID]Edit {
	edits := make(map[LineID]Edit)
	// commonRules returns the ACL lines of list that other has too, without duplicates.
	// It also records ifMissing in edits for each line that other lacks.
	commonRules := func(list, other []LineID, ifMissing Edit) (rules []LineID) {
		inOther := setOf(other)
		seen := make(map[LineID]bool)
		for _, id := range list {
			if !inOther[id] {
				edits[id] = ifMissing
			} else if strings.HasPrefix(string(id), aclMark) && !seen[id] {
				rules = append(rules, id)
			}
			seen[id] = true
		}
		return rules
	}
	old := commonRules(before, after, Removed)
	next := commonRules(after, before, Added)
	for i, id := range old {
		if id != next[i] {
			edits[id] = Moved
		}
	}
	return edits
}

func setOf(ids []LineID) map[LineID]bool {
	set := make(map[LineID]bool, len(ids))
	for _, id := range ids {
		set[id] = true
	}
	return set
}

// OnlyCloses reports whether the change adds a denial or removes a permission, and so cannot open a connection.
func (c Change) OnlyCloses() bool {
	// The verdict is the first word of a rule, after an optional "outbound", or the value in the line "default: ...".
	verdict, _, _ := strings.Cut(strings.TrimPrefix(strings.TrimPrefix(c.Text, "outbound "), "default: "), " ")
	addsDenial := c.Edit == Added && verdict == "deny"
	removesPermission := c.Edit == Removed && verdict == "allow"
	return addsDenial || removesPermission
}

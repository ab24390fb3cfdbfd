// Package doctest checks the manual: its links, its index, its terms, and that
// what it quotes from the code exists.
package doctest

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
)

const root = "../../.." // of the repository, seen from this package

// texts returns the files of the repository with an extension, by their path in it.
func texts(t *testing.T, extension string) map[string]string {
	t.Helper()
	testwait.Long(t) // no product code runs in these tests
	out := make(map[string]string)
	err := filepath.WalkDir(root, func(name string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && name != root && (strings.HasPrefix(d.Name(), ".") || d.Name() == "testdata" || d.Name() == "bin"):
			return filepath.SkipDir
		case d.IsDir(), filepath.Ext(name) != extension:
			return nil
		}
		b, err := os.ReadFile(name)
		path, _ := filepath.Rel(root, name)
		out[filepath.ToSlash(path)] = string(b)
		return err
	})
	if err != nil || len(out) < 10 {
		t.Fatalf("%d files with %s: %v", len(out), extension, err)
	}
	return out
}

var (
	fenced     = regexp.MustCompile("(?ms)^```.*?^```$")
	heading    = regexp.MustCompile(`(?m)^#+ (.+)$`)
	unanchored = regexp.MustCompile(`[^\p{L}\p{N} _-]`)
)

// headings are those of a page, in order; a comment in a code block is none.
func headings(page string) []string {
	var out []string
	for _, h := range heading.FindAllStringSubmatch(fenced.ReplaceAllString(page, ""), -1) {
		out = append(out, h[1])
	}
	return out
}

// anchors are those that a hosting service makes of the headings of a page.
func anchors(page string) map[string]bool {
	out := make(map[string]bool)
	for _, h := range headings(page) {
		out[strings.ReplaceAll(unanchored.ReplaceAllString(strings.ToLower(h), ""), " ", "-")] = true
	}
	return out
}

func TestLinksOfPagesLeadSomewhere(t *testing.T) {
	link := regexp.MustCompile(`\]\(([^)\s]+)\)`)
	pages := texts(t, ".md")
	for name, page := range pages {
		for _, m := range link.FindAllStringSubmatch(page, -1) {
			target, anchor, _ := strings.Cut(m[1], "#")
			if strings.Contains(target, ":") { // an external page
				continue
			}
			path := name
			if target != "" {
				path = filepath.ToSlash(filepath.Join(filepath.Dir(name), target))
			}
			if _, err := os.Stat(filepath.Join(root, path)); err != nil {
				t.Errorf("%s: %s is not there", name, m[1])
			} else if anchor != "" && !anchors(pages[path])[anchor] {
				t.Errorf("%s: no heading for %s", name, m[1])
			}
		}
	}
}

// Comments cite a page, a numbered section of it, or a heading: "docs/dev/protocol.md,
// section 2", "docs/security.md, Clocks".
func TestCommentsCitePagesAndHeadingsThatExist(t *testing.T) {
	var (
		comment = regexp.MustCompile(`//\s*(.*)`)
		cited   = regexp.MustCompile(`\b(docs/[a-zA-Z0-9/_-]+\.md)(?:, (?:sections? ([0-9]+)|([A-Z][A-Za-z0-9 ]+)))?`)
	)
	pages := texts(t, ".md")
	for name, code := range texts(t, ".go") {
		var comments strings.Builder
		for _, line := range comment.FindAllStringSubmatch(code, -1) {
			comments.WriteString(line[1] + " ")
		}
		for _, m := range cited.FindAllStringSubmatch(comments.String(), -1) {
			page, ok := pages[m[1]]
			switch {
			case !ok:
				t.Errorf("%s cites %s, which is not there", name, m[1])
			case m[2] != "" && !strings.Contains(page, "\n## "+m[2]+". "):
				t.Errorf("%s cites section %s of %s, which has none", name, m[2], m[1])
			case m[3] != "" && !slices.ContainsFunc(headings(page), func(h string) bool { return strings.HasPrefix(m[3]+" ", h+" ") }):
				t.Errorf("%s cites %q, no heading of %s", name, m[3], m[1])
			}
		}
	}
}

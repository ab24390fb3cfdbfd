package main

import (
	"compress/gzip"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"github.com/cpuguy83/go-md2man/v2/md2man"
)

var (
	titleOrComment = regexp.MustCompile(`\A# .*\n|(?m)^<!--.*-->\n`)
	link           = regexp.MustCompile(`\[([^\]]+)\]\([^)]+\)`)
	table          = regexp.MustCompile(`(?m)(^\|.*\n)+`)
)

// manPage converts a page of docs/.
func (r *release) manPage(name, section, summary, page string) ([]byte, error) {
	b, err := os.ReadFile(filepath.Join(r.source, "docs", page))
	if err != nil {
		return nil, err
	}
	text := link.ReplaceAllString(titleOrComment.ReplaceAllString(string(b), ""), "$1")
	text = fmt.Sprintf("%% %s %s %s \"Planetmesh %s\"\n\n# NAME\n\n%s - %s\n\n# DESCRIPTION\n\n%s\n\n# SEE ALSO\n\n%s\n",
		strings.ToUpper(name), section, r.date.Format(time.DateOnly), r.version, name, summary, table.ReplaceAllStringFunc(text, definitionList), homepage)
	return compress(md2man.Render([]byte(text)), gzip.BestCompression), nil
}

// definitionList replaces a table, whose cells would not fit a terminal: the first cell of a row is the term, the last
// its definition, and those between are added with the heading of their column.
func definitionList(rows string) string {
	var b strings.Builder
	var headings []string
	for row := range strings.Lines(strings.ReplaceAll(rows, `\|`, "\x00")) {
		cells := strings.Split(strings.TrimSuffix(strings.TrimPrefix(strings.TrimSpace(row), "|"), "|"), "|")
		for i := range cells {
			cells[i] = strings.ReplaceAll(strings.TrimSpace(cells[i]), "\x00", "|")
		}
		switch last := len(cells) - 1; {
		case headings == nil:
			headings = cells
		case !strings.HasPrefix(cells[0], "---"):
			fmt.Fprintf(&b, "%s\n: %s", cells[0], cells[last])
			for i := 1; i < min(last, len(headings)); i++ {
				if cells[i] != "" {
					fmt.Fprintf(&b, " (%s: %s)", headings[i], cells[i])
				}
			}
			b.WriteString("\n\n")
		}
	}
	return b.String()
}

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

// manPage converts a Markdown page of docs/ to a compressed man page. It drops the title, the comments and the targets of
// links, and turns tables into definition lists.
func (r *release) manPage(name, section, summary, page string) ([]byte, error) {
	b, err := os.ReadFile(filepath.Join(r.source, "docs", page))
	if err != nil {
		return nil, err
	}
	text := titleOrComment.ReplaceAllString(string(b), "")
	text = link.ReplaceAllString(text, "$1")
	text = table.ReplaceAllStringFunc(text, definitionList)
	text = fmt.Sprintf("%% %s %s %s \"Planetmesh %s\"\n\n# NAME\n\n%s - %s\n\n# DESCRIPTION\n\n%s\n\n# SEE ALSO\n\n%s\n",
		strings.ToUpper(name), section, r.date.Format(time.DateOnly), r.version, name, summary, text, homepage)
	return compress(md2man.Render([]byte(text)), gzip.BestCompression), nil
}

// definitionList converts a Markdown table, which would be too wide for a terminal, to a definition list. The first cell of
// a row is the term, and the last cell is its definition. The other cells follow with the headings of their columns.
func definitionList(rows string) string {
	var b strings.Builder
	var headings []string
	// A zero byte stands for an escaped "|" while the row is split into cells.
	for row := range strings.Lines(strings.ReplaceAll(rows, `\|`, "\x00")) {
		cells := strings.Split(strings.TrimSuffix(strings.TrimPrefix(strings.TrimSpace(row), "|"), "|"), "|")
		for i := range cells {
			cells[i] = strings.ReplaceAll(strings.TrimSpace(cells[i]), "\x00", "|")
		}
		last := len(cells) - 1
		switch {
		case headings == nil:
			headings = cells
		case !strings.HasPrefix(cells[0], "---"): // skips the row that separates the headings from the body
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

package meshlab

import (
	"fmt"
	"os"
	"strings"
)

// Recipe returns the code blocks of a Markdown page with these language tags, joined; of each tag the first.
func Recipe(page string, tags ...string) (string, error) {
	text, err := os.ReadFile(page)
	if err != nil {
		return "", err
	}
	var all strings.Builder
	for _, tag := range tags {
		_, rest, found := strings.Cut(string(text), "```"+tag+"\n")
		if !found {
			return "", fmt.Errorf("%s has no block %s", page, tag)
		}
		block, _, _ := strings.Cut(rest, "```")
		all.WriteString(block)
	}
	return all.String(), nil
}

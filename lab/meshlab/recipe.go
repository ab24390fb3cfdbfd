package meshlab

import (
	"fmt"
	"os"
	"strings"
)

// Recipe returns the code blocks of a Markdown page with these language tags, joined. A tag must select one block,
// if need be by its first lines too: "yaml\nannounce:".
func Recipe(page string, tags ...string) (string, error) {
	text, err := os.ReadFile(page)
	if err != nil {
		return "", err
	}
	var all strings.Builder
	for _, tag := range tags {
		parts := strings.Split(string(text), "```"+tag+"\n")
		if len(parts) != 2 {
			return "", fmt.Errorf("%s has %d blocks %q, want one", page, len(parts)-1, tag)
		}
		_, block, _ := strings.Cut(tag+"\n"+parts[1], "\n")
		block, _, _ = strings.Cut(block, "```")
		all.WriteString(block)
	}
	return all.String(), nil
}

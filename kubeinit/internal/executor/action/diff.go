package action

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"regexp"
	"strings"
	"unicode/utf8"

	unified "github.com/rogpeppe/go-internal/diff"
)

// These limits bound the diff that a plan shows.
const (
	diffLines   = 40   // the most lines that are shown
	diffCompare = 1000 // the most lines of a file that is compared line by line
)

// diff returns the hunks of a unified diff. It truncates long diffs, and shows only a digest of binary or very long files.
func diff(old, fresh []byte) string {
	if bytes.Equal(old, fresh) { // for example, a new file that is empty
		return fmt.Sprintf("%d bytes", len(fresh))
	}
	for _, side := range [][]byte{old, fresh} {
		if !utf8.Valid(side) || bytes.IndexByte(side, 0) >= 0 {
			return fmt.Sprintf("%d bytes, sha256 %x", len(fresh), sha256.Sum256(fresh))
		}
	}
	oldLines, freshLines := bytes.Count(old, []byte("\n")), bytes.Count(fresh, []byte("\n"))
	if max(oldLines, freshLines) > diffCompare {
		return fmt.Sprintf("%d lines instead of %d, sha256 %x", freshLines, oldLines, sha256.Sum256(fresh))
	}
	const header = 3 // the lines that name the two files
	text := string(unified.Diff("old", old, "new", fresh))
	text = urlPassword.ReplaceAllString(secretValue.ReplaceAllString(text, "$1(secret)"), "$1(secret)@")
	lines := strings.Split(strings.TrimSuffix(text, "\n"), "\n")[header:]
	if more := len(lines) - diffLines; more > 0 {
		lines = append(lines[:diffLines], fmt.Sprintf("… %d more lines", more))
	}
	return strings.Join(lines, "\n")
}

// The files of a host can have credentials, such as those of a registry or a proxy, and plans end up in logs.
var (
	secretValue = regexp.MustCompile(`(?i)((?:password|token|auth|authorization)['"]? *= *).+`)
	urlPassword = regexp.MustCompile(`(://[^/:@\s]*:)[^/@\s]+@`)
)

// Package finding describes what a check of a gateway has found, with its fix. The warnings of meshd status and the
// output of meshd doctor are both made of findings.
package finding

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/text/textfmt"
)

// Finding is one result of a check. The public type overlay.Finding has the same fields, and documents them in full.
type Finding struct {
	Check   string       // the stable name of the check, such as "forwarding"
	Note    bool         // the finding is worth knowing, but is not known to break anything; otherwise it is a warning
	Cause   string       // one line for people
	Fix     string       // what to do; empty if Cause or Command says it
	Command string       // a shell command that fixes the problem; may be empty
	Host    string       // where to run Command; empty for this gateway
	Prefix  netip.Prefix // the announced prefix of a finding of the check "lan"
}

// String returns one line with the cause and, if there is one, the command or else the fix.
func (f Finding) String() string {
	switch {
	case f.Command != "" && f.Host != "":
		return f.Cause + "; fix, on " + f.Host + ": " + f.Command
	case f.Command != "":
		return f.Cause + "; fix: " + f.Command
	case f.Fix != "":
		return f.Cause + "; fix: " + f.Fix
	}
	return f.Cause
}

// Command joins words into a command for a POSIX shell, and quotes those that need it. Whatever is not a constant, an
// address or a number gets into Finding.Command only through this function.
func Command(words ...string) string {
	quoted := make([]string, len(words))
	for i, word := range words {
		quoted[i] = textfmt.ShellWord(word)
	}
	return strings.Join(quoted, " ")
}

// acknowledgedPrefix begins the cause of an acknowledged finding.
const acknowledgedPrefix = "acknowledged: "

// Matches reports whether an acknowledgement is about the finding. With an acknowledgement, an operator accepts a known
// finding. It is the name of a check, optionally followed by a space and a part of the cause.
func (f Finding) Matches(acknowledgement string) bool {
	check, words, _ := strings.Cut(acknowledgement, " ")
	return f.Check == check && strings.Contains(f.Cause, words)
}

// Acknowledged returns the finding as a note without a fix if one of the acknowledgements matches, and else unchanged.
func (f Finding) Acknowledged(acknowledgements []string) Finding {
	if !slices.ContainsFunc(acknowledgements, f.Matches) {
		return f
	}
	return Finding{Check: f.Check, Note: true, Cause: acknowledgedPrefix + strings.TrimPrefix(f.Cause, acknowledgedPrefix)}
}

// Package finding describes what a check of a gateway has found, with its fix. The warnings of meshd status and the
// output of meshd doctor are both made of findings.
package finding

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/text/textfmt"
)

// Finding is something that is wrong with a gateway or its surroundings, with its fix. JSON-stable.
type Finding struct {
	// Check is the check that found it.
	Check check.Check `json:"check"`
	// Note says that the finding is worth knowing, but is not known to break anything. Other findings are warnings.
	Note bool `json:"note,omitempty"`
	// Cause is one line for people. It may quote other gateways.
	Cause string `json:"cause"`
	// Fix says what to do; missing if Cause or Command says it.
	Fix string `json:"fix,omitempty"`
	// Command is a shell command that fixes the problem; missing if the fix takes a decision. Names in the command are
	// quoted, and the command contains no other text from other gateways.
	Command string `json:"command,omitempty"`
	// Host is where to run Command: the name of a gateway or the address of a host; missing for this gateway.
	Host string `json:"host,omitempty"`
	// Prefix is the announced prefix that a finding of check.LAN concerns.
	Prefix netip.Prefix `json:"prefix,omitzero"`
}

// Remedy returns the command of a finding, after "on HOST: " if it is for another host, or else the fix.
func Remedy(f Finding) string {
	if f.isForOtherHost() {
		return "on " + f.Host + ": " + f.Command
	}
	return cmp.Or(f.Command, f.Fix)
}

func (f Finding) isForOtherHost() bool { return f.Command != "" && f.Host != "" }

// String returns one line with the cause and, if there is one, the remedy.
func (f Finding) String() string {
	switch remedy := Remedy(f); {
	case remedy == "":
		return f.Cause
	case f.isForOtherHost():
		return f.Cause + "; fix, " + remedy
	default:
		return f.Cause + "; fix: " + remedy
	}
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
	name, words, _ := strings.Cut(acknowledgement, " ")
	return f.Check.String() == name && strings.Contains(f.Cause, words)
}

// Acknowledged returns the finding as a note without a fix if one of the acknowledgements matches, and else unchanged.
func (f Finding) Acknowledged(acknowledgements []string) Finding {
	if !slices.ContainsFunc(acknowledgements, f.Matches) {
		return f
	}
	return Finding{Check: f.Check, Note: true, Cause: acknowledgedPrefix + strings.TrimPrefix(f.Cause, acknowledgedPrefix)}
}

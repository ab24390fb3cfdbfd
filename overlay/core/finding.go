package core

import (
	"net/netip"

	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
)

// Finding is something that is wrong with a gateway or its surroundings, with its fix. JSON-stable.
type Finding struct {
	// Check names the check that found it, such as "forwarding". The names are stable (docs/troubleshooting.md).
	Check string `json:"check"`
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
	// Prefix is the announced prefix of a finding of the check "lan".
	Prefix netip.Prefix `json:"prefix,omitzero"`
}

// String returns the finding as a line of Status.Warnings.
func (f Finding) String() string { return finding.Finding(f).String() }

func publicFinding(f finding.Finding) Finding { return Finding(f) }

package overlay

import (
	"net/netip"
)

// Flow is the beginning of a connection. JSON-stable.
type Flow struct {
	From     netip.Addr `json:"from"`
	To       netip.Addr `json:"to"`
	Protocol string     `json:"protocol"`       // tcp, udp, sctp or icmp
	Port     uint16     `json:"port,omitempty"` // at To
}

// Verdict is what a policy says of a Flow. JSON-stable.
type Verdict struct {
	Allow        bool   `json:"allow"`
	Line         int    `json:"line,omitempty"` // missing if no rule has decided
	Rule         string `json:"rule"`           // its text, or what has decided
	Organisation string `json:"organisation"`
	Gateway      string `json:"gateway"` // that has judged
}

package oracle

import (
	"net/netip"
	"time"
)

// These types repeat parts of the library's types, because the oracle imports nothing of the product.

// Identity is what a first certificate says.
type Identity struct {
	ID, Name, Site string
	Prefixes       []netip.Prefix
	NotAfter       time.Time
}

// Status is what a gateway reports.
type Status struct {
	ID       string
	Issuer   bool
	NotAfter time.Time
	Granted  []netip.Prefix
	Peers    map[string]string       // the state of each peer, by ID
	Routes   map[netip.Prefix]string // the gateway's name, own routes included
	Warnings []string
	ACL      HeldACL
	Signers  []string
}

// HeldACL is the ACL that a gateway enforces, or the reason why it lacks one.
type HeldACL struct{ Text, Missing string }

// TicketRequest is what a ticket allows.
type TicketRequest struct {
	Site      string
	Prefixes  []netip.Prefix
	Pool      netip.Prefix
	Uses      int
	Ephemeral bool
	Leaf      bool
}

// Recovery is the outcome of a recovery.
type Recovery struct {
	Kept   []string // the IDs of the members in its plan
	Behind []string // the names of the members that it did not reach
}

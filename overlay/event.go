package overlay

import (
	"net/netip"
	"time"
)

// EventKind says what happened; the values are stable.
type EventKind string

// What Watch reports.
const (
	EventPeerUp       EventKind = "peer-up"       // a path to a gateway was proven
	EventPeerDown     EventKind = "peer-down"     // a gateway stopped answering probes
	EventPathChanged  EventKind = "path-changed"  // packets to a gateway take another path
	EventPeerRestart  EventKind = "peer-restart"  // a gateway speaks with a new boot ID
	EventRouteAdded   EventKind = "route-added"   // a prefix became reachable through the mesh
	EventRouteRemoved EventKind = "route-removed" // a prefix is no longer reachable through the mesh
	EventRouteMoved   EventKind = "route-moved"   // a prefix is reached through another gateway
	EventConflict     EventKind = "conflict"      // two sites claim overlapping prefixes
	EventRefused      EventKind = "refused"       // something was not believed or not installed
	EventGranted      EventKind = "granted"       // the own certificate grants other prefixes than before
	EventRedeemed     EventKind = "redeemed"      // a ticket was redeemed here
	EventRemoved      EventKind = "removed"       // a gateway was thrown out by its issuer
	EventDuplicate    EventKind = "duplicate"     // another machine speaks with this gateway's identity
)

// What Trust.Events has besides.
const (
	EventTicket    EventKind = "ticket"    // a ticket was made or cancelled here
	EventCertified EventKind = "certified" // a certificate was renewed, or a grant changed here
	EventIssuer    EventKind = "issuer"    // a gateway became an issuer, or ceased to be one
	EventRecovered EventKind = "recovered" // the recovery secret has replaced the authority
	EventReplaced  EventKind = "replaced"  // another machine has the name of this gateway
	EventPolicy    EventKind = "policy"    // another policy counts
	EventRotated   EventKind = "rotated"   // a gateway has new keys
	EventAuthority EventKind = "authority" // its key has left or come, or an organisation has
)

// Event is one change, as an operator would note it down. JSON-stable.
type Event struct {
	Time    time.Time      `json:"time"`
	Kind    EventKind      `json:"kind"`
	Gateway string         `json:"gateway,omitempty"` // name of the gateway concerned
	Site    string         `json:"site,omitempty"`
	Prefix  netip.Prefix   `json:"prefix,omitzero"`
	Path    netip.AddrPort `json:"path,omitzero"`
	Relay   string         `json:"relay,omitempty"` // gateway that the path leads through, which is at Path
	TLS     bool           `json:"tls,omitempty"`   // the path is over TCP
	Text    string         `json:"text,omitempty"`  // the reason, for people
}

// StatusVersion is the version of the JSON form of Status: it grows when a
// field changes its meaning or goes away.
const StatusVersion = 1

// NATKind is what lies between a gateway and the others; the values are stable.
type NATKind string

// The kinds of NAT, as far as answers of others tell them apart.
const (
	NATNone      NATKind = "none"      // others see its own address
	NATUnknown   NATKind = "unknown"   // there is one; it takes two others to tell which
	NATCone      NATKind = "cone"      // others see one and the same address
	NATSymmetric NATKind = "symmetric" // each sees another one: those behind NATs need a relay
)

package meshtypes

import (
	"net/netip"
	"time"
)

// Event is one change of peers, routes or trust. JSON-stable, and the format of the stored audit log.
type Event struct {
	Time    time.Time      `json:"time"`
	Kind    EventKind      `json:"kind"`
	Gateway string         `json:"gateway,omitempty"` // name of the gateway concerned
	Site    string         `json:"site,omitempty"`
	Prefix  netip.Prefix   `json:"prefix,omitzero"`
	Path    netip.AddrPort `json:"path,omitzero"`
	Relay   string         `json:"relay,omitempty"` // name of the relay, which is at Path
	TLS     bool           `json:"tls,omitempty"`   // the path is over TCP
	Text    string         `json:"text,omitempty"`  // the reason, human-readable
}

// EventKind says what happened; the values are stable.
type EventKind string

// What Watch reports.
const (
	EventPeerUp       EventKind = "peer-up"       // a path to a gateway was validated
	EventPeerDown     EventKind = "peer-down"     // a gateway stopped answering probes
	EventPathChanged  EventKind = "path-changed"  // packets to a gateway take another path
	EventPeerRestart  EventKind = "peer-restart"  // a gateway has restarted, as its new boot ID shows
	EventRouteAdded   EventKind = "route-added"   // a prefix became reachable through the mesh
	EventRouteRemoved EventKind = "route-removed" // a prefix is no longer reachable through the mesh
	EventRouteMoved   EventKind = "route-moved"   // a prefix is reached through another gateway
	EventConflict     EventKind = "conflict"      // two sites claim overlapping prefixes
	EventRefused      EventKind = "refused"       // a record, request or route was refused
	EventGranted      EventKind = "granted"       // this gateway's certificate grants other prefixes than before
	EventRedeemed     EventKind = "redeemed"      // a ticket was redeemed here
	EventRemoved      EventKind = "removed"       // a gateway was revoked
	EventDuplicate    EventKind = "duplicate"     // another machine uses this gateway's identity
)

// Further kinds, which only the audit log has (Trust.Events).
const (
	EventTicket    EventKind = "ticket"    // a ticket was made or cancelled here
	EventCertified EventKind = "certified" // a certificate was renewed, or a grant changed here
	EventIssuer    EventKind = "issuer"    // a gateway became an issuer, or ceased to be one
	EventRecovered EventKind = "recovered" // the recovery secret has replaced the root CA key
	EventReplaced  EventKind = "replaced"  // another machine has the name of this gateway
	EventPolicy    EventKind = "policy"    // another ACL is in effect
	EventRotated   EventKind = "rotated"   // a gateway has new keys
	EventAuthority EventKind = "authority" // the root CA key was exported or imported, or an organisation changed

	EventOrganisation EventKind = "organisation" // another organisation was seen for the first time
	EventPrefix       EventKind = "prefix"       // another gateway has a new grant
	EventEphemeral    EventKind = "ephemeral"    // an ephemeral member or a leaf has joined here
	EventAttached     EventKind = "attached"     // an attached peer was added, changed, refused or removed
	EventConfigured   EventKind = "configured"   // a configuration file or a route set was applied
)

// The kinds of audit events about the clients of an OpenVPN server. They evict no other events from the audit log.
const (
	EventClient        EventKind = "client"         // a client has connected or disconnected
	EventClientRefused EventKind = "client-refused" // a handshake has failed, or a client was not admitted
)

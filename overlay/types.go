package overlay

import (
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// The defaults and special values of Config, TicketRequest and Impairment.
const (
	DefaultPort   = core.DefaultPort   // the UDP port of a gateway with DeviceTUN
	UnlimitedUses = core.UnlimitedUses // as TicketRequest.Uses, admits any number of gateways
	Everywhere    = core.Everywhere    // all sites in Impairment.To, and all organisations in Config.ImpairAllow
)

// The configuration.

// Config has the settings of [Open]; see [core.Config].
type Config = core.Config

// DeviceKind is the kind of network device; see [meshtypes.DeviceKind].
type DeviceKind = meshtypes.DeviceKind

// The kinds of devices.
const (
	DeviceTUN      DeviceKind = meshtypes.DeviceTUN
	DeviceNetstack DeviceKind = meshtypes.DeviceNetstack
	DeviceNone     DeviceKind = meshtypes.DeviceNone
)

// Datapath is the WireGuard implementation behind a TUN device; see [meshtypes.Datapath].
type Datapath = meshtypes.Datapath

// The data paths.
const (
	DatapathAuto        Datapath = meshtypes.DatapathAuto
	DatapathKernel      Datapath = meshtypes.DatapathKernel
	DatapathUserspace   Datapath = meshtypes.DatapathUserspace
	DatapathWireGuardGo Datapath = meshtypes.DatapathWireGuardGo
)

// Cipher is the cipher for the packets between two gateways; see [meshtypes.Cipher].
type Cipher = meshtypes.Cipher

// The ciphers.
const (
	CipherAuto             Cipher = meshtypes.CipherAuto
	CipherChaCha20Poly1305 Cipher = meshtypes.CipherChaCha20Poly1305
	CipherAES256GCM        Cipher = meshtypes.CipherAES256GCM
)

// Offload has the switches of the kernel's offloads; see [meshtypes.Offload].
type Offload = meshtypes.Offload

// OffloadMode is a switch of [Offload]; see [meshtypes.OffloadMode].
type OffloadMode = meshtypes.OffloadMode

// The modes of an offload.
const (
	OffloadAuto OffloadMode = meshtypes.OffloadAuto
	OffloadOn   OffloadMode = meshtypes.OffloadOn
	OffloadOff  OffloadMode = meshtypes.OffloadOff
)

// PortMapping says whether the NAT router is asked to forward the port; see [core.PortMapping].
type PortMapping = core.PortMapping

// The modes of port mapping.
const (
	PortMappingOff  PortMapping = core.PortMappingOff
	PortMappingAuto PortMapping = core.PortMappingAuto
)

// Route is an announced prefix; see [meshtypes.Route].
type Route = meshtypes.Route

// Import accepts routes or domains of other sites; see [meshtypes.Import].
type Import = meshtypes.Import

// PrefixMap gives LANs other prefixes in the mesh; see [meshtypes.PrefixMap].
type PrefixMap = meshtypes.PrefixMap

// PrefixMapping is one entry of a PrefixMap; see [meshtypes.PrefixMapping].
type PrefixMapping = meshtypes.PrefixMapping

// Routing is the exchange of routes with a routing daemon; see [core.Routing].
type Routing = core.Routing

// Names are the DNS names that a gateway publishes; see [meshtypes.Names].
type Names = meshtypes.Names

// HostName is a DNS name that a gateway publishes; see [meshtypes.HostName].
type HostName = meshtypes.HostName

// Shaping limits the rate at which a gateway sends; see [meshtypes.Shaping].
type Shaping = meshtypes.Shaping

// Relaying limits what a gateway relays; see [core.Relaying].
type Relaying = core.Relaying

// PathRule pins or forbids paths to peers; see [meshtypes.PathRule].
type PathRule = meshtypes.PathRule

// PathUse is the kind of path that a PathRule permits; see [meshtypes.PathUse].
type PathUse = meshtypes.PathUse

// The kinds of paths.
const (
	PathUseAuto   PathUse = meshtypes.PathUseAuto
	PathUseDirect PathUse = meshtypes.PathUseDirect
	PathUseRelay  PathUse = meshtypes.PathUseRelay
)

// The state, and joining.

// Store keeps the keys and the state of a gateway; see [meshtypes.Store].
type Store = meshtypes.Store

// DirStore is a Store in a directory; see [core.DirStore].
type DirStore = core.DirStore

// MemStore is a Store in memory; see [core.MemStore].
type MemStore = core.MemStore

// InitRequest describes the mesh that [Init] creates; see [meshtypes.InitRequest].
type InitRequest = meshtypes.InitRequest

// InitResult has the recovery secret of a new mesh; see [meshtypes.InitResult].
type InitResult = meshtypes.InitResult

// TicketRequest says whom a ticket admits; see [meshtypes.TicketRequest].
type TicketRequest = meshtypes.TicketRequest

// Ticket is a join token; see [core.Ticket].
type Ticket = core.Ticket

// JoinOptions say how [Join] reaches the mesh; see [meshtypes.JoinOptions].
type JoinOptions = meshtypes.JoinOptions

// JoinResult describes the gateway that has joined; see [meshtypes.JoinResult].
type JoinResult = meshtypes.JoinResult

// FirstGateway is the first gateway of an organisation; see [meshtypes.FirstGateway].
type FirstGateway = meshtypes.FirstGateway

// Secret is text that prints as "[redacted]"; see [meshtypes.Secret].
type Secret = meshtypes.Secret

// GatewayID identifies a gateway; see [meshtypes.GatewayID].
type GatewayID = meshtypes.GatewayID

// MeshID identifies a mesh; see [meshtypes.MeshID].
type MeshID = meshtypes.MeshID

// Connections.

// Resolver has the methods of net.Resolver that return addresses; see [core.Resolver].
type Resolver = core.Resolver

// Caller is the owner of a source address; see [meshtypes.Caller].
type Caller = meshtypes.Caller

// The status and the events.

// MeshStatus names the mesh; see [core.MeshStatus].
type MeshStatus = core.MeshStatus

// SelfStatus describes this gateway; see [core.SelfStatus].
type SelfStatus = core.SelfStatus

// Exclusion says why a gateway is no longer a member; see [meshtypes.Exclusion].
type Exclusion = meshtypes.Exclusion

// The causes of an exclusion.
const (
	ExcludedRemoved  Exclusion = meshtypes.ExcludedRemoved
	ExcludedReplaced Exclusion = meshtypes.ExcludedReplaced
)

// NATKind is the kind of NAT in front of a gateway; see [meshtypes.NATKind].
type NATKind = meshtypes.NATKind

// The kinds of NAT.
const (
	NATNone      NATKind = meshtypes.NATNone
	NATUnknown   NATKind = meshtypes.NATUnknown
	NATCone      NATKind = meshtypes.NATCone
	NATSymmetric NATKind = meshtypes.NATSymmetric
)

// PortMappingStatus describes the port mapping on the NAT router; see [core.PortMappingStatus].
type PortMappingStatus = core.PortMappingStatus

// RelayStatus is the traffic relayed between two peers; see [core.RelayStatus].
type RelayStatus = core.RelayStatus

// DNSServerStatus describes a DNS server of this site; see [meshtypes.DNSServerStatus].
type DNSServerStatus = meshtypes.DNSServerStatus

// QueueStatus describes a send queue; see [core.QueueStatus].
type QueueStatus = core.QueueStatus

// PeerStatus describes another gateway; see [core.PeerStatus].
type PeerStatus = core.PeerStatus

// Peer is a member of this gateway's organisation; see [core.Peer].
type Peer = core.Peer

// PeerState says whether a peer is up; see [core.PeerState].
type PeerState = core.PeerState

// The states of a peer.
const (
	PeerKnown       PeerState = core.PeerKnown
	PeerUp          PeerState = core.PeerUp
	PeerUnreachable PeerState = core.PeerUnreachable
	PeerLeft        PeerState = core.PeerLeft
	PeerExpired     PeerState = core.PeerExpired
	PeerRevoked     PeerState = core.PeerRevoked
)

// PathStatus describes one path to a peer; see [core.PathStatus].
type PathStatus = core.PathStatus

// PathReason says why a path was chosen; see [core.PathReason].
type PathReason = core.PathReason

// The reasons for a path.
const (
	PathDirect       PathReason = core.PathDirect
	PathNoDirectPath PathReason = core.PathNoDirectPath
	PathPinned       PathReason = core.PathPinned
	PathBlocked      PathReason = core.PathBlocked
	PathLoss         PathReason = core.PathLoss
	PathLatency      PathReason = core.PathLatency
)

// RouteStatus says how a prefix is reached; see [core.RouteStatus].
type RouteStatus = core.RouteStatus

// ConflictStatus names two overlapping grants; see [core.ConflictStatus].
type ConflictStatus = core.ConflictStatus

// RefusedStatus names a route that is not installed; see [core.RefusedStatus].
type RefusedStatus = core.RefusedStatus

// HostRoutedStatus names a prefix of another site that this host routes itself; see [core.HostRoutedStatus].
type HostRoutedStatus = core.HostRoutedStatus

// UnreachableStatus names a prefix that this host rejects; see [meshtypes.UnreachableStatus].
type UnreachableStatus = meshtypes.UnreachableStatus

// LeafSiteStatus describes a site that has leaves; see [core.LeafSiteStatus].
type LeafSiteStatus = core.LeafSiteStatus

// Event is one change of peers, routes or trust; see [meshtypes.Event].
type Event = meshtypes.Event

// EventKind says what has happened; see [meshtypes.EventKind].
type EventKind = meshtypes.EventKind

// The kinds of events.
const (
	EventPeerUp        EventKind = meshtypes.EventPeerUp
	EventPeerDown      EventKind = meshtypes.EventPeerDown
	EventPathChanged   EventKind = meshtypes.EventPathChanged
	EventPeerRestart   EventKind = meshtypes.EventPeerRestart
	EventRouteAdded    EventKind = meshtypes.EventRouteAdded
	EventRouteRemoved  EventKind = meshtypes.EventRouteRemoved
	EventRouteMoved    EventKind = meshtypes.EventRouteMoved
	EventConflict      EventKind = meshtypes.EventConflict
	EventRefused       EventKind = meshtypes.EventRefused
	EventGranted       EventKind = meshtypes.EventGranted
	EventRedeemed      EventKind = meshtypes.EventRedeemed
	EventRemoved       EventKind = meshtypes.EventRemoved
	EventDuplicate     EventKind = meshtypes.EventDuplicate
	EventTicket        EventKind = meshtypes.EventTicket
	EventCertified     EventKind = meshtypes.EventCertified
	EventIssuer        EventKind = meshtypes.EventIssuer
	EventRecovered     EventKind = meshtypes.EventRecovered
	EventReplaced      EventKind = meshtypes.EventReplaced
	EventPolicy        EventKind = meshtypes.EventPolicy
	EventRotated       EventKind = meshtypes.EventRotated
	EventAuthority     EventKind = meshtypes.EventAuthority
	EventOrganisation  EventKind = meshtypes.EventOrganisation
	EventPrefix        EventKind = meshtypes.EventPrefix
	EventEphemeral     EventKind = meshtypes.EventEphemeral
	EventAttached      EventKind = meshtypes.EventAttached
	EventConfigured    EventKind = meshtypes.EventConfigured
	EventClient        EventKind = meshtypes.EventClient
	EventClientRefused EventKind = meshtypes.EventClientRefused
)

// Members and their grants.

// Issuer lists and revokes members, grants and tickets; see [core.Issuer].
type Issuer = core.Issuer

// Member is a certified gateway; see [meshtypes.Member].
type Member = meshtypes.Member

// Roles are what a certificate permits apart from prefixes; see [meshtypes.Roles].
type Roles = meshtypes.Roles

// TicketStatus is what an issuer keeps of a ticket; see [meshtypes.TicketStatus].
type TicketStatus = meshtypes.TicketStatus

// Removal lists what a revocation covers; see [meshtypes.Removal].
type Removal = meshtypes.Removal

// WidenRequest names the prefixes and roles that a member gains or loses; see [meshtypes.WidenRequest].
type WidenRequest = meshtypes.WidenRequest

// Widened is a member's grant after a change; see [meshtypes.Widened].
type Widened = meshtypes.Widened

// The CAs.

// Trust administers the CAs, the keys, the signed ACL and the audit log; see [core.Trust].
type Trust = core.Trust

// RootCA describes the root CA; see [meshtypes.RootCA].
type RootCA = meshtypes.RootCA

// AuthorityKey is a private key of the root CA; see [core.AuthorityKey].
type AuthorityKey = core.AuthorityKey

// Organisation is a part of a mesh with its own issuers; see [meshtypes.Organisation].
type Organisation = meshtypes.Organisation

// Paper is a signing request for the root CA; see [core.Paper].
type Paper = core.Paper

// PaperRequest says what the root CA is asked to sign; see [meshtypes.PaperRequest].
type PaperRequest = meshtypes.PaperRequest

// RecoverRequest says how the root CA key is replaced; see [meshtypes.RecoverRequest].
type RecoverRequest = meshtypes.RecoverRequest

// Recovery is the plan or the result of replacing the root CA's key; see [meshtypes.Recovery].
type Recovery = meshtypes.Recovery

// The signed ACL and the organisation file.

// Policy is the signed ACL, and how far gateways enforce it; see [meshtypes.Policy].
type Policy = meshtypes.Policy

// Flow is the first packet of a connection; see [meshtypes.Flow].
type Flow = meshtypes.Flow

// Verdict is the decision of an ACL about a Flow; see [meshtypes.Verdict].
type Verdict = meshtypes.Verdict

// RuleHits is the hit counter of a rule; see [meshtypes.RuleHits].
type RuleHits = meshtypes.RuleHits

// Document is the access policy that an organisation signs; see [meshtypes.Document].
type Document = meshtypes.Document

// Signer is an issuer that may sign a Document; see [meshtypes.Signer].
type Signer = meshtypes.Signer

// DocumentOptions say how a Document is planned; see [meshtypes.DocumentOptions].
type DocumentOptions = meshtypes.DocumentOptions

// DeclaredMember is a gateway or a pool in DocumentOptions; see [meshtypes.DeclaredMember].
type DeclaredMember = meshtypes.DeclaredMember

// DocumentPlan is what a Document would change; see [meshtypes.DocumentPlan].
type DocumentPlan = meshtypes.DocumentPlan

// ConnectionChange describes connections whose verdict changes; see [meshtypes.ConnectionChange].
type ConnectionChange = meshtypes.ConnectionChange

// OrganisationFile is a Document with the organisation's members; see [meshtypes.OrganisationFile].
type OrganisationFile = meshtypes.OrganisationFile

// DeclaredSite is a site in an OrganisationFile; see [meshtypes.DeclaredSite].
type DeclaredSite = meshtypes.DeclaredSite

// DeclaredGateway is a permanent member of a [DeclaredSite]; see [meshtypes.DeclaredGateway].
type DeclaredGateway = meshtypes.DeclaredGateway

// DeclaredPool is a pool of a [DeclaredSite]; see [meshtypes.DeclaredPool].
type DeclaredPool = meshtypes.DeclaredPool

// FileOptions say how an OrganisationFile is applied; see [meshtypes.FileOptions].
type FileOptions = meshtypes.FileOptions

// FileSource says where a file was read; see [meshtypes.FileSource].
type FileSource = meshtypes.FileSource

// FilePlan is what a file would change; see [core.FilePlan].
type FilePlan = core.FilePlan

// AppliedFile has the tickets and grants that a file has made; see [core.AppliedFile].
type AppliedFile = core.AppliedFile

// WAN emulation.

// TestBed adds latency and loss between sites; see [core.TestBed].
type TestBed = core.TestBed

// ImpairRequest sets, clears or lists impairments; see [meshtypes.ImpairRequest].
type ImpairRequest = meshtypes.ImpairRequest

// Impairment degrades the traffic to a site or a prefix; see [meshtypes.Impairment].
type Impairment = meshtypes.Impairment

// Impaired is the response of one gateway; see [meshtypes.Impaired].
type Impaired = meshtypes.Impaired

// ImpairmentStatus is an impairment in effect; see [meshtypes.ImpairmentStatus].
type ImpairmentStatus = meshtypes.ImpairmentStatus

package overlay

import "github.com/planetmesh/planetmesh/overlay/core"

// The defaults and special values of Config, TicketRequest and Impairment.
const (
	DefaultPort   = core.DefaultPort   // the UDP port of a gateway with DeviceTUN
	UnlimitedUses = core.UnlimitedUses // as TicketRequest.Uses, admits any number of gateways
	Everywhere    = core.Everywhere    // all sites in Impairment.To, and all organisations in Config.ImpairAllow
)

// The configuration.

// Config has the settings of [Open]; see [core.Config].
type Config = core.Config

// DeviceKind is the kind of network device; see [core.DeviceKind].
type DeviceKind = core.DeviceKind

// The kinds of devices.
const (
	DeviceTUN      DeviceKind = core.DeviceTUN
	DeviceNetstack DeviceKind = core.DeviceNetstack
	DeviceNone     DeviceKind = core.DeviceNone
)

// Datapath is the WireGuard implementation behind a TUN device; see [core.Datapath].
type Datapath = core.Datapath

// The data paths.
const (
	DatapathAuto        Datapath = core.DatapathAuto
	DatapathKernel      Datapath = core.DatapathKernel
	DatapathUserspace   Datapath = core.DatapathUserspace
	DatapathWireGuardGo Datapath = core.DatapathWireGuardGo
)

// Offload has the switches of the kernel's offloads; see [core.Offload].
type Offload = core.Offload

// OffloadMode is one of these switches; see [core.OffloadMode].
type OffloadMode = core.OffloadMode

// The modes of an offload.
const (
	OffloadAuto OffloadMode = core.OffloadAuto
	OffloadOn   OffloadMode = core.OffloadOn
	OffloadOff  OffloadMode = core.OffloadOff
)

// PortMapping says whether the NAT router is asked to forward the port; see [core.PortMapping].
type PortMapping = core.PortMapping

// The modes of port mapping.
const (
	PortMappingOff  PortMapping = core.PortMappingOff
	PortMappingAuto PortMapping = core.PortMappingAuto
)

// Route is an announced prefix; see [core.Route].
type Route = core.Route

// Import accepts routes or domains of other sites; see [core.Import].
type Import = core.Import

// PrefixMap gives LANs other prefixes in the mesh; see [core.PrefixMap].
type PrefixMap = core.PrefixMap

// PrefixMapping is one entry of a PrefixMap; see [core.PrefixMapping].
type PrefixMapping = core.PrefixMapping

// Routing is the exchange of routes with a routing daemon; see [core.Routing].
type Routing = core.Routing

// Names are the DNS names that a gateway publishes; see [core.Names].
type Names = core.Names

// HostName is one of these names; see [core.HostName].
type HostName = core.HostName

// Shaping limits the rate at which a gateway sends; see [core.Shaping].
type Shaping = core.Shaping

// Relaying limits what a gateway relays; see [core.Relaying].
type Relaying = core.Relaying

// PathRule pins or forbids paths to peers; see [core.PathRule].
type PathRule = core.PathRule

// PathUse is the kind of path that a PathRule permits; see [core.PathUse].
type PathUse = core.PathUse

// The kinds of paths.
const (
	PathUseAuto   PathUse = core.PathUseAuto
	PathUseDirect PathUse = core.PathUseDirect
	PathUseRelay  PathUse = core.PathUseRelay
)

// The state, and joining.

// Store keeps the keys and the state of a gateway; see [core.Store].
type Store = core.Store

// DirStore is a Store in a directory; see [core.DirStore].
type DirStore = core.DirStore

// MemStore is a Store in memory; see [core.MemStore].
type MemStore = core.MemStore

// InitRequest describes the mesh that [Init] creates; see [core.InitRequest].
type InitRequest = core.InitRequest

// InitResult has the recovery secret of a new mesh; see [core.InitResult].
type InitResult = core.InitResult

// TicketRequest says whom a ticket admits; see [core.TicketRequest].
type TicketRequest = core.TicketRequest

// Ticket is a join token; see [core.Ticket].
type Ticket = core.Ticket

// JoinOptions say how [Join] reaches the mesh; see [core.JoinOptions].
type JoinOptions = core.JoinOptions

// JoinResult describes the gateway that has joined; see [core.JoinResult].
type JoinResult = core.JoinResult

// FirstGateway is the first gateway of an organisation; see [core.FirstGateway].
type FirstGateway = core.FirstGateway

// Secret is text that prints as "[redacted]"; see [core.Secret].
type Secret = core.Secret

// GatewayID identifies a gateway; see [core.GatewayID].
type GatewayID = core.GatewayID

// MeshID identifies a mesh; see [core.MeshID].
type MeshID = core.MeshID

// Connections.

// Resolver has the methods of net.Resolver that return addresses; see [core.Resolver].
type Resolver = core.Resolver

// Caller is the owner of a source address; see [core.Caller].
type Caller = core.Caller

// The status and the events.

// Status is a gateway's view of the mesh; see [core.Status].
type Status = core.Status

// MeshStatus names the mesh; see [core.MeshStatus].
type MeshStatus = core.MeshStatus

// SelfStatus describes this gateway; see [core.SelfStatus].
type SelfStatus = core.SelfStatus

// Exclusion says why a gateway is no longer a member; see [core.Exclusion].
type Exclusion = core.Exclusion

// The causes of an exclusion.
const (
	ExcludedRemoved  Exclusion = core.ExcludedRemoved
	ExcludedReplaced Exclusion = core.ExcludedReplaced
)

// NATKind is the kind of NAT in front of a gateway; see [core.NATKind].
type NATKind = core.NATKind

// The kinds of NAT.
const (
	NATNone      NATKind = core.NATNone
	NATUnknown   NATKind = core.NATUnknown
	NATCone      NATKind = core.NATCone
	NATSymmetric NATKind = core.NATSymmetric
)

// PortMappingStatus describes the port mapping on the NAT router; see [core.PortMappingStatus].
type PortMappingStatus = core.PortMappingStatus

// RelayStatus is the traffic relayed between two peers; see [core.RelayStatus].
type RelayStatus = core.RelayStatus

// DNSServerStatus describes a DNS server of this site; see [core.DNSServerStatus].
type DNSServerStatus = core.DNSServerStatus

// QueueStatus describes a send queue; see [core.QueueStatus].
type QueueStatus = core.QueueStatus

// PeerStatus describes another gateway; see [core.PeerStatus].
type PeerStatus = core.PeerStatus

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

// UnreachableStatus names a prefix that this host rejects; see [core.UnreachableStatus].
type UnreachableStatus = core.UnreachableStatus

// LeafSiteStatus describes a site that has leaves; see [core.LeafSiteStatus].
type LeafSiteStatus = core.LeafSiteStatus

// Finding is a warning or a note, with its fix; see [core.Finding].
type Finding = core.Finding

// Event is one change of peers, routes or trust; see [core.Event].
type Event = core.Event

// EventKind says what has happened; see [core.EventKind].
type EventKind = core.EventKind

// The kinds of events.
const (
	EventClient        EventKind = core.EventClient
	EventClientRefused EventKind = core.EventClientRefused
	EventPeerUp        EventKind = core.EventPeerUp
	EventPeerDown      EventKind = core.EventPeerDown
	EventPathChanged   EventKind = core.EventPathChanged
	EventPeerRestart   EventKind = core.EventPeerRestart
	EventRouteAdded    EventKind = core.EventRouteAdded
	EventRouteRemoved  EventKind = core.EventRouteRemoved
	EventRouteMoved    EventKind = core.EventRouteMoved
	EventConflict      EventKind = core.EventConflict
	EventRefused       EventKind = core.EventRefused
	EventGranted       EventKind = core.EventGranted
	EventRedeemed      EventKind = core.EventRedeemed
	EventRemoved       EventKind = core.EventRemoved
	EventDuplicate     EventKind = core.EventDuplicate
	EventTicket        EventKind = core.EventTicket
	EventCertified     EventKind = core.EventCertified
	EventIssuer        EventKind = core.EventIssuer
	EventRecovered     EventKind = core.EventRecovered
	EventReplaced      EventKind = core.EventReplaced
	EventPolicy        EventKind = core.EventPolicy
	EventRotated       EventKind = core.EventRotated
	EventAuthority     EventKind = core.EventAuthority
	EventOrganisation  EventKind = core.EventOrganisation
	EventPrefix        EventKind = core.EventPrefix
	EventEphemeral     EventKind = core.EventEphemeral
	EventAttached      EventKind = core.EventAttached
	EventConfigured    EventKind = core.EventConfigured
)

// Members and their grants.

// Issuer lists and revokes members, grants and tickets; see [core.Issuer].
type Issuer = core.Issuer

// Member is a certified gateway; see [core.Member].
type Member = core.Member

// Roles are what a certificate permits apart from prefixes; see [core.Roles].
type Roles = core.Roles

// TicketStatus is what an issuer keeps of a ticket; see [core.TicketStatus].
type TicketStatus = core.TicketStatus

// Removal lists what a revocation covers; see [core.Removal].
type Removal = core.Removal

// WidenRequest names the prefixes and roles that a member gains or loses; see [core.WidenRequest].
type WidenRequest = core.WidenRequest

// Widened is a member's grant after a change; see [core.Widened].
type Widened = core.Widened

// The CAs.

// Trust administers the CAs, the keys, the signed ACL and the audit log; see [core.Trust].
type Trust = core.Trust

// RootCA describes the root CA; see [core.RootCA].
type RootCA = core.RootCA

// AuthorityKey is a private key of the root CA; see [core.AuthorityKey].
type AuthorityKey = core.AuthorityKey

// Organisation is a part of a mesh with its own issuers; see [core.Organisation].
type Organisation = core.Organisation

// Paper is a signing request for the root CA; see [core.Paper].
type Paper = core.Paper

// PaperRequest says what the root CA is asked to sign; see [core.PaperRequest].
type PaperRequest = core.PaperRequest

// RecoverRequest says how the root CA key is replaced; see [core.RecoverRequest].
type RecoverRequest = core.RecoverRequest

// Recovery is the plan or the result of that replacement; see [core.Recovery].
type Recovery = core.Recovery

// The signed ACL and the organisation file.

// Policy is the signed ACL, and how far gateways enforce it; see [core.Policy].
type Policy = core.Policy

// Flow is the first packet of a connection; see [core.Flow].
type Flow = core.Flow

// Verdict is the decision of an ACL about a Flow; see [core.Verdict].
type Verdict = core.Verdict

// RuleHits is the hit counter of a rule; see [core.RuleHits].
type RuleHits = core.RuleHits

// Document is the access policy that an organisation signs; see [core.Document].
type Document = core.Document

// Signer is an issuer that may sign a Document; see [core.Signer].
type Signer = core.Signer

// DocumentOptions say how a Document is applied; see [core.DocumentOptions].
type DocumentOptions = core.DocumentOptions

// DeclaredMember is a gateway or a pool in DocumentOptions; see [core.DeclaredMember].
type DeclaredMember = core.DeclaredMember

// DocumentPlan is what a Document would change; see [core.DocumentPlan].
type DocumentPlan = core.DocumentPlan

// ConnectionChange describes connections whose verdict changes; see [core.ConnectionChange].
type ConnectionChange = core.ConnectionChange

// OrganisationFile is a Document with the organisation's members; see [core.OrganisationFile].
type OrganisationFile = core.OrganisationFile

// DeclaredSite is a site in an OrganisationFile; see [core.DeclaredSite].
type DeclaredSite = core.DeclaredSite

// DeclaredGateway is a permanent member of such a site; see [core.DeclaredGateway].
type DeclaredGateway = core.DeclaredGateway

// DeclaredPool is a pool of such a site; see [core.DeclaredPool].
type DeclaredPool = core.DeclaredPool

// FileOptions say how an OrganisationFile is applied; see [core.FileOptions].
type FileOptions = core.FileOptions

// FileSource says where a file was read; see [core.FileSource].
type FileSource = core.FileSource

// FilePlan is what a file would change; see [core.FilePlan].
type FilePlan = core.FilePlan

// AppliedFile has the tickets and grants that a file has made; see [core.AppliedFile].
type AppliedFile = core.AppliedFile

// WAN emulation.

// TestBed adds latency and loss between sites; see [core.TestBed].
type TestBed = core.TestBed

// ImpairRequest sets, clears or lists impairments; see [core.ImpairRequest].
type ImpairRequest = core.ImpairRequest

// Impairment degrades the traffic to a site or a prefix; see [core.Impairment].
type Impairment = core.Impairment

// Impaired is the response of one gateway; see [core.Impaired].
type Impaired = core.Impaired

// ImpairmentStatus is an impairment in effect; see [core.ImpairmentStatus].
type ImpairmentStatus = core.ImpairmentStatus

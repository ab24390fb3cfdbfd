package core

import (
	"github.com/planetmesh/planetmesh/overlay/internal/admission/ca"
	"github.com/planetmesh/planetmesh/overlay/internal/diagnosis/diagnose"
	"github.com/planetmesh/planetmesh/overlay/internal/diagnosis/measure"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/declared"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/names"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// The types that package meshtypes declares.
//
//nolint:revive // each type is documented where it is declared
type (
	Caller            = meshtypes.Caller
	Cipher            = meshtypes.Cipher
	ConnectionChange  = meshtypes.ConnectionChange
	DNSServerStatus   = meshtypes.DNSServerStatus
	Datapath          = meshtypes.Datapath
	DeclaredGateway   = meshtypes.DeclaredGateway
	DeclaredMember    = meshtypes.DeclaredMember
	DeclaredPool      = meshtypes.DeclaredPool
	DeclaredSite      = meshtypes.DeclaredSite
	DeviceKind        = meshtypes.DeviceKind
	Document          = meshtypes.Document
	DocumentOptions   = meshtypes.DocumentOptions
	DocumentPlan      = meshtypes.DocumentPlan
	Event             = meshtypes.Event
	EventKind         = meshtypes.EventKind
	Exclusion         = meshtypes.Exclusion
	FileOptions       = meshtypes.FileOptions
	FileSource        = meshtypes.FileSource
	FirstGateway      = meshtypes.FirstGateway
	Flow              = meshtypes.Flow
	GatewayID         = meshtypes.GatewayID
	GrantError        = meshtypes.GrantError
	HostName          = meshtypes.HostName
	ImpairRequest     = meshtypes.ImpairRequest
	Impaired          = meshtypes.Impaired
	Impairment        = meshtypes.Impairment
	ImpairmentStatus  = meshtypes.ImpairmentStatus
	Import            = meshtypes.Import
	InitRequest       = meshtypes.InitRequest
	InitResult        = meshtypes.InitResult
	JoinOptions       = meshtypes.JoinOptions
	JoinResult        = meshtypes.JoinResult
	Member            = meshtypes.Member
	MeshID            = meshtypes.MeshID
	NATKind           = meshtypes.NATKind
	Names             = meshtypes.Names
	Offload           = meshtypes.Offload
	OffloadMode       = meshtypes.OffloadMode
	Organisation      = meshtypes.Organisation
	OrganisationFile  = meshtypes.OrganisationFile
	OverlapError      = meshtypes.OverlapError
	PaperRequest      = meshtypes.PaperRequest
	PathRule          = meshtypes.PathRule
	PathUse           = meshtypes.PathUse
	Policy            = meshtypes.Policy
	PrefixMap         = meshtypes.PrefixMap
	PrefixMapping     = meshtypes.PrefixMapping
	RecoverRequest    = meshtypes.RecoverRequest
	Recovery          = meshtypes.Recovery
	Removal           = meshtypes.Removal
	Roles             = meshtypes.Roles
	RootCA            = meshtypes.RootCA
	Route             = meshtypes.Route
	RuleHits          = meshtypes.RuleHits
	Secret            = meshtypes.Secret
	SettingsError     = meshtypes.SettingsError
	Shaping           = meshtypes.Shaping
	Signer            = meshtypes.Signer
	Store             = meshtypes.Store
	TicketRequest     = meshtypes.TicketRequest
	TicketStatus      = meshtypes.TicketStatus
	UnreachableStatus = meshtypes.UnreachableStatus
	Verdict           = meshtypes.Verdict
	WidenRequest      = meshtypes.WidenRequest
	Widened           = meshtypes.Widened
)

// The types of components that meshd needs, and cannot import.
//
//nolint:revive // each type is documented where it is declared
type (
	Attachment     = site.Attachment
	Diagnosis      = diagnose.Diagnosis
	FileComparison = declared.Comparison
	HostTunnel     = site.HostTunnel
	LANRoute       = hostnet.LANRoute
	Limit          = ca.Limit
	Listener       = diagnose.Listener
	PingResult     = measure.PingResult
	SiteNames      = names.Site
	TunnelRoute    = site.TunnelRoute
	TunnelRouter   = site.TunnelRouter
)

// The constants that package meshtypes declares.
const (
	CipherAES256GCM        = meshtypes.CipherAES256GCM
	CipherAuto             = meshtypes.CipherAuto
	CipherChaCha20Poly1305 = meshtypes.CipherChaCha20Poly1305

	DatapathAuto        = meshtypes.DatapathAuto
	DatapathKernel      = meshtypes.DatapathKernel
	DatapathUserspace   = meshtypes.DatapathUserspace
	DatapathWireGuardGo = meshtypes.DatapathWireGuardGo
	DeviceNetstack      = meshtypes.DeviceNetstack
	DeviceNone          = meshtypes.DeviceNone
	DeviceTUN           = meshtypes.DeviceTUN
	EventAttached       = meshtypes.EventAttached
	EventCertified      = meshtypes.EventCertified
	EventClient         = meshtypes.EventClient
	EventClientRefused  = meshtypes.EventClientRefused
	EventConfigured     = meshtypes.EventConfigured
	EventConflict       = meshtypes.EventConflict
	EventDuplicate      = meshtypes.EventDuplicate
	EventEphemeral      = meshtypes.EventEphemeral
	EventGranted        = meshtypes.EventGranted
	EventIssuer         = meshtypes.EventIssuer
	EventOrganisation   = meshtypes.EventOrganisation
	EventPeerDown       = meshtypes.EventPeerDown
	EventPeerRestart    = meshtypes.EventPeerRestart
	EventPeerUp         = meshtypes.EventPeerUp
	EventPolicy         = meshtypes.EventPolicy
	EventPrefix         = meshtypes.EventPrefix
	EventRecovered      = meshtypes.EventRecovered
	EventRedeemed       = meshtypes.EventRedeemed
	EventRefused        = meshtypes.EventRefused
	EventRemoved        = meshtypes.EventRemoved
	EventReplaced       = meshtypes.EventReplaced
	EventRouteAdded     = meshtypes.EventRouteAdded
	EventRouteRemoved   = meshtypes.EventRouteRemoved
	ExcludedRemoved     = meshtypes.ExcludedRemoved
	ExcludedReplaced    = meshtypes.ExcludedReplaced
	NATCone             = meshtypes.NATCone
	NATSymmetric        = meshtypes.NATSymmetric
	NATUnknown          = meshtypes.NATUnknown
	OffloadAuto         = meshtypes.OffloadAuto
	OffloadOff          = meshtypes.OffloadOff
	OffloadOn           = meshtypes.OffloadOn
	PathUseAuto         = meshtypes.PathUseAuto
	PathUseDirect       = meshtypes.PathUseDirect
	PathUseRelay        = meshtypes.PathUseRelay
)

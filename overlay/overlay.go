package overlay

import "github.com/planetmesh/planetmesh/overlay/core"

// The types of a mesh.
type (
	Config          = core.Config
	DocumentOptions = core.DocumentOptions
	FirstGateway    = core.FirstGateway
	GatewayID       = core.GatewayID
	HostName        = core.HostName
	InitRequest     = core.InitRequest
	JoinOptions     = core.JoinOptions
	MemStore        = core.MemStore
	Member          = core.Member
	Mesh            = core.Mesh
	Names           = core.Names
	RecoverRequest  = core.RecoverRequest
	Relaying        = core.Relaying
	Resolver        = core.Resolver
	Route           = core.Route
	Secret          = core.Secret
	Signer          = core.Signer
	Store           = core.Store
	Ticket          = core.Ticket
	TicketRequest   = core.TicketRequest
	TicketStatus    = core.TicketStatus
	WidenRequest    = core.WidenRequest
)

// The constants of a mesh.
const (
	DefaultPort     = core.DefaultPort
	DeviceNone      = core.DeviceNone
	DeviceTUN       = core.DeviceTUN
	EventPeerUp     = core.EventPeerUp
	ExcludedRemoved = core.ExcludedRemoved
	UnlimitedUses   = core.UnlimitedUses
)

// The functions and errors of a mesh.
var (
	ErrClosed         = core.ErrClosed
	ErrDenied         = core.ErrDenied
	ErrEphemeralEnded = core.ErrEphemeralEnded
	ErrNoIPv4         = core.ErrNoIPv4
	ErrNoPath         = core.ErrNoPath
	ErrNoState        = core.ErrNoState
	ErrNotIssuer      = core.ErrNotIssuer
	ErrPoolExhausted  = core.ErrPoolExhausted
	ErrRotated        = core.ErrRotated
	ErrStateCorrupt   = core.ErrStateCorrupt
	ErrStateExists    = core.ErrStateExists
	ErrStateExposed   = core.ErrStateExposed
	ErrStateInUse     = core.ErrStateInUse
	ErrTicketExpired  = core.ErrTicketExpired
	ErrTicketRefused  = core.ErrTicketRefused
	ErrTicketRequest  = core.ErrTicketRequest
	ErrTicketUsed     = core.ErrTicketUsed
	ErrUndelivered    = core.ErrUndelivered
	ErrUnknownGateway = core.ErrUnknownGateway
	Init              = core.Init
	Join              = core.Join
	NewMemStore       = core.NewMemStore
	NewRecoverySecret = core.NewRecoverySecret
	Open              = core.Open
	OpenDir           = core.OpenDir
	ParseTicket       = core.ParseTicket
	RecoverySecret    = core.RecoverySecret
)

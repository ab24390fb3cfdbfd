package ctl

import (
	"context"
	"net/netip"
	"time"

	"github.com/planetmesh/planetmesh/meshd/internal/attach"
	"github.com/planetmesh/planetmesh/meshd/internal/routeset"
	"github.com/planetmesh/planetmesh/overlay"
)

// Mesh is what the socket needs of a mesh; *overlay.Mesh is one. All methods
// must be safe for concurrent use.
type Mesh interface {
	Status() overlay.Status
	Matrix(ctx context.Context) overlay.Matrix
	MatrixHosts(ctx context.Context, hosts []netip.Addr) (overlay.HostMatrix, error)
	// Resolve gives at least one ID or an error that is overlay.ErrUnknownGateway.
	Resolve(name string) ([]overlay.GatewayID, error)
	Ping(ctx context.Context, id overlay.GatewayID) (overlay.PingResult, error)
	Ticket(req overlay.TicketRequest) (overlay.Ticket, error)
	WidenGrant(ctx context.Context, req overlay.WidenRequest) (overlay.Widened, error)
	// Watch gives a channel that is closed when ctx or the mesh ends.
	Watch(ctx context.Context) <-chan overlay.Event
}

var _ Mesh = (*overlay.Mesh)(nil)

// Version is the version of the JSON forms of this package.
const Version = 1

// About says which daemon answers.
type About struct {
	Version  int       `json:"version"`
	Software string    `json:"software"`
	PID      int       `json:"pid"`
	State    string    `json:"state"`            // state directory, absolute
	Config   string    `json:"config,omitempty"` // configuration file, absolute; missing without one
	Started  time.Time `json:"started"`
	Embedded bool      `json:"embedded,omitempty"` // a Go program answers, and State is empty
}

// Mismatch returns a warning if the daemon is not that software, as after an upgrade without a restart; else "".
func (a About) Mismatch(software string) string {
	if a.Software == software || a.Embedded {
		return ""
	}
	return "the running daemon is " + a.Software + ", and this command is " + software + "; restart meshd: " + RestartCommand
}

// RestartCommand replaces the running daemon with the installed version.
const RestartCommand = "systemctl restart meshd"

// Reloaded is the result of a reload that succeeded.
type Reloaded struct {
	Version int      `json:"version"`
	File    string   `json:"file,omitempty"`    // missing if there is none, and the defaults apply
	Restart []string `json:"restart,omitempty"` // keys that have changed and take effect at the next start
}

// Status is overlay.Status, the routers that are attached to this gateway, and
// its route sets. In the routes, Why of those that are announced here says what
// they come from.
type Status struct {
	overlay.Status
	Attachments []attach.Status   `json:"attachments,omitempty"` // in the order of the configuration
	RouteSets   []routeset.Status `json:"routeSets,omitempty"`   // in the order of their names
	RootCA      *overlay.RootCA   `json:"rootCA,omitempty"`      // missing before 0.3.0

	PeerFindings []overlay.GatewayFindings `json:"peerFindings,omitempty"` // only on request
}

// RouteSetStore keeps route sets. All methods must be safe for concurrent use.
type RouteSetStore interface {
	// Put stores a set and puts it into effect, or changes nothing. It reports
	// whether the set differs from the stored one.
	Put(ctx context.Context, set routeset.Set) (changed bool, err error)
	// Delete removes a set, or returns routeset.ErrUnknown.
	Delete(ctx context.Context, name string) error
	// List returns all sets in the order of their names.
	List() []routeset.Status
}

// RouteSets are all route sets, in the order of their names.
type RouteSets struct {
	Version   int               `json:"version"`
	RouteSets []routeset.Status `json:"routeSets"`
}

// RouteSet is one route set. Changed answers PUT: whether the set differs
// from the stored one.
type RouteSet struct {
	Version int `json:"version"`
	routeset.Status
	Changed *bool `json:"changed,omitempty"`
}

// GrantRequest asks to let a member announce more; see overlay.WidenRequest.
type GrantRequest struct {
	Gateway  string         `json:"gateway"`
	Site     string         `json:"site,omitempty"`
	Prefixes []netip.Prefix `json:"prefixes"`
	Roles    overlay.Roles  `json:"roles,omitzero"`
}

// Overlay is the request of package overlay.
func (r GrantRequest) Overlay() overlay.WidenRequest { return overlay.WidenRequest(r) }

// Grant is what a member may announce now; see overlay.Widened.
type Grant struct {
	Version  int            `json:"version"`
	Gateway  string         `json:"gateway"`
	Site     string         `json:"site"`
	Prefixes []netip.Prefix `json:"prefixes"`
	Added    []netip.Prefix `json:"added"`
	Pending  string         `json:"pending,omitempty"` // why it does not have the certificate yet

	Roles        overlay.Roles `json:"roles,omitzero"`
	ChangedRoles overlay.Roles `json:"changedRoles,omitzero"`
	Strict       bool          `json:"strict,omitempty"` // the gateway announces Added only if its configuration lists them
}

// GrantOf is the JSON form of w.
func GrantOf(w overlay.Widened) Grant {
	g := Grant{Version: Version, Gateway: w.Gateway, Site: w.Site, Prefixes: w.Prefixes, Added: w.Added, Roles: w.Roles, ChangedRoles: w.ChangedRoles}
	if g.Added == nil {
		g.Added = []netip.Prefix{}
	}
	if w.Pending != nil {
		g.Pending = w.Pending.Error()
	}
	return g
}

// Routes is the part of overlay.Status that says where packets go.
type Routes struct {
	Version   int                      `json:"version"`
	Routes    []overlay.RouteStatus    `json:"routes"` // ascending by prefix
	Conflicts []overlay.ConflictStatus `json:"conflicts,omitempty"`
	Refused   []overlay.RefusedStatus  `json:"refused,omitempty"`
	Known     []netip.Prefix           `json:"known,omitempty"` // overlay.Mesh.KnownPrefixes; missing before 0.4.0
	Pools     []netip.Prefix           `json:"pools,omitempty"`

	Unreachable []overlay.UnreachableStatus `json:"unreachable,omitempty"`
}

// HostsRequest names hosts that every gateway shall measure to.
type HostsRequest struct {
	Hosts []netip.Addr `json:"hosts"` // 1 to MaxHosts
}

// MaxHosts is how many hosts fit in one request: as many as a gateway measures
// to for another one (overlay.Mesh.MatrixHosts).
const MaxHosts = 256

// MaxPingTimeout is how long an answer can be waited for at most: less than a request may take.
const MaxPingTimeout = 10 * time.Second

// PingRequest names a site, a gateway or a gateway ID.
type PingRequest struct {
	To string `json:"to"`
	// Timeout is how long to wait for an answer, at most MaxPingTimeout; 0 means
	// two seconds.
	Timeout time.Duration `json:"timeoutNanos,omitempty"`
}

// Ping is one probe to each gateway that was meant.
type Ping struct {
	Version int     `json:"version"`
	Probes  []Probe `json:"probes"`
}

// Probe is what came of one probe. Error is empty if it was answered.
type Probe struct {
	overlay.PingResult
	Error  string `json:"error,omitempty"`
	Denied bool   `json:"denied,omitempty"` // the cause is the ACL of the destination
}

// TicketRequest asks for a ticket; see overlay.TicketRequest.
type TicketRequest struct {
	Site     string         `json:"site"`
	Gateway  string         `json:"gateway,omitempty"`
	Prefixes []netip.Prefix `json:"prefixes"`
	TTL      time.Duration  `json:"ttlNanos,omitempty"` // 0 means the default of overlay
	Relay    bool           `json:"relay,omitempty"`
	For      string         `json:"for,omitempty"`

	SitePrefix string `json:"sitePrefix,omitempty"` // Site is an organisation

	Uses      int          `json:"uses,omitempty"`
	Ephemeral bool         `json:"ephemeral,omitempty"`
	Pool      netip.Prefix `json:"pool,omitzero"`
	Leaf      bool         `json:"leaf,omitempty"`

	Exit    bool     `json:"exit,omitempty"`
	Domains []string `json:"domains,omitempty"`
}

// Overlay is the request as package overlay has it.
func (r TicketRequest) Overlay() overlay.TicketRequest {
	return overlay.TicketRequest(r)
}

// Ticket is a ticket and what it says. Text is a secret.
type Ticket struct {
	Version  int              `json:"version"`
	Text     string           `json:"text"`
	Gateway  string           `json:"gateway"`
	Site     string           `json:"site"`
	Prefixes []netip.Prefix   `json:"prefixes"`
	Expiry   time.Time        `json:"expiry"`
	Seeds    []netip.AddrPort `json:"seeds"`

	ID        string           `json:"id"`
	Uses      int              `json:"uses,omitempty"` // missing for one
	Ephemeral bool             `json:"ephemeral,omitempty"`
	Pooled    bool             `json:"pooled,omitempty"`
	Leaf      bool             `json:"leaf,omitempty"`
	Existing  []overlay.Member `json:"existing,omitempty"`
}

// TicketOf is the JSON form of t, secret included.
func TicketOf(t overlay.Ticket) Ticket {
	out := Ticket{
		Version:  Version,
		Text:     t.Text(),
		Gateway:  t.Gateway(),
		Site:     t.Site(),
		Prefixes: t.Prefixes(),
		Expiry:   t.Expiry(),
		Seeds:    t.Seeds(),

		ID: t.ID(), Ephemeral: t.Ephemeral(), Pooled: t.Pool().IsValid(), Leaf: t.Leaf(), Existing: t.Existing(),
	}
	if t.Uses() != 1 {
		out.Uses = t.Uses()
	}
	return out
}

// failure is the body of an error.
type failure struct {
	Error string `json:"error"`
	Hint  string `json:"hint,omitempty"`
}

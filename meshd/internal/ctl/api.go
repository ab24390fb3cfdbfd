package ctl

import (
	"context"
	"net/netip"
	"time"

	"github.com/planetmesh/planetmesh/meshd/internal/attach"
	"github.com/planetmesh/planetmesh/meshd/internal/routeset"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// Mesh is the part of *core.Mesh that the server uses. All methods
// must be safe for concurrent use.
type Mesh interface {
	Status() core.Status
	Matrix(ctx context.Context) core.Matrix
	MatrixHosts(ctx context.Context, hosts []netip.Addr) (core.HostMatrix, error)
	// Resolve gives at least one ID or an error that is core.ErrUnknownGateway.
	Resolve(name string) ([]core.GatewayID, error)
	Ping(ctx context.Context, id core.GatewayID) (core.PingResult, error)
	Ticket(req core.TicketRequest) (core.Ticket, error)
	WidenGrant(ctx context.Context, req core.WidenRequest) (core.Widened, error)
	// Watch gives a channel that is closed when ctx or the mesh ends.
	Watch(ctx context.Context) <-chan core.Event
}

var _ Mesh = (*core.Mesh)(nil)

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

// Mismatch returns a warning if the daemon's version differs from software, as after an upgrade without a restart.
// Otherwise it returns "".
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

// Status is core.Status with the routers that are attached to this gateway, and with its route sets.
// For a route that this gateway announces, the field Why also names the setting that causes the announcement.
type Status struct {
	core.Status
	Attachments []attach.Status   `json:"attachments,omitempty"` // in the order of the configuration
	RouteSets   []routeset.Status `json:"routeSets,omitempty"`   // in the order of their names
	RootCA      *core.RootCA      `json:"rootCA,omitempty"`

	PeerFindings []core.GatewayFindings `json:"peerFindings,omitempty"` // only on request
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

// RouteSet is one route set. Only the answer to PUT has Changed, which says whether the set differs from the stored set.
type RouteSet struct {
	Version int `json:"version"`
	routeset.Status
	Changed *bool `json:"changed,omitempty"`
}

// Grant is what a member may announce after a GrantRequest; see core.Widened.
type Grant struct {
	Version  int            `json:"version"`
	Gateway  string         `json:"gateway"`
	Site     string         `json:"site"`
	Prefixes []netip.Prefix `json:"prefixes"`
	Added    []netip.Prefix `json:"added"`
	Pending  string         `json:"pending,omitempty"` // why the member does not have its new certificate yet

	Roles        core.Roles `json:"roles,omitzero"`
	ChangedRoles core.Roles `json:"changedRoles,omitzero"`
	Strict       bool       `json:"strict,omitempty"` // the gateway announces Added only if its configuration lists them
}

// GrantOf is the JSON form of w.
func GrantOf(w core.Widened) Grant {
	g := Grant{Version: Version, Gateway: w.Gateway, Site: w.Site, Prefixes: w.Prefixes, Added: w.Added, Roles: w.Roles, ChangedRoles: w.ChangedRoles}
	if g.Added == nil {
		g.Added = []netip.Prefix{} // [] in JSON, and not null
	}
	if w.Pending != nil {
		g.Pending = w.Pending.Error()
	}
	return g
}

// Routes is the part of core.Status that says where packets go.
type Routes struct {
	Version   int                   `json:"version"`
	Routes    []core.RouteStatus    `json:"routes"` // ascending by prefix
	Conflicts []core.ConflictStatus `json:"conflicts,omitempty"`
	Refused   []core.RefusedStatus  `json:"refused,omitempty"`
	Known     []netip.Prefix        `json:"known,omitempty"` // core.Mesh.KnownPrefixes
	Pools     []netip.Prefix        `json:"pools,omitempty"` // the prefixes of the members that connect only on demand

	Unreachable []core.UnreachableStatus `json:"unreachable,omitempty"`
}

// HostsRequest names hosts that every gateway shall measure to.
type HostsRequest struct {
	Hosts []netip.Addr `json:"hosts"` // 1 to MaxHosts
}

// MaxHosts is the most hosts in one request. A gateway measures to no more hosts on behalf of another gateway
// (core.Mesh.MatrixHosts).
const MaxHosts = 256

// MaxPingTimeout is the longest wait for the answer to a probe. It is shorter than the timeout of a request.
const MaxPingTimeout = 10 * time.Second

// PingRequest names a site, a gateway or a gateway ID.
type PingRequest struct {
	To string `json:"to"`
	// Timeout is how long to wait for an answer, at most MaxPingTimeout; 0 means
	// two seconds.
	Timeout time.Duration `json:"timeoutNanos,omitempty"`
}

// Ping is the answer to a PingRequest: one probe for each gateway that PingRequest.To names.
type Ping struct {
	Version int     `json:"version"`
	Probes  []Probe `json:"probes"`
}

// Probe is the result of one probe. Error is empty if the gateway has answered.
type Probe struct {
	core.PingResult
	Error  string `json:"error,omitempty"`
	Denied bool   `json:"denied,omitempty"` // the cause is the ACL of the destination
}

// Ticket is the text of a ticket, which is a secret, and the values that the text contains.
type Ticket struct {
	Version  int              `json:"version"`
	Text     string           `json:"text"`
	Gateway  string           `json:"gateway"`
	Site     string           `json:"site"`
	Prefixes []netip.Prefix   `json:"prefixes"`
	Expiry   time.Time        `json:"expiry"`
	Seeds    []netip.AddrPort `json:"seeds"`

	ID        string        `json:"id"`
	Uses      int           `json:"uses,omitempty"` // missing for a single-use ticket
	Ephemeral bool          `json:"ephemeral,omitempty"`
	Pooled    bool          `json:"pooled,omitempty"`
	Leaf      bool          `json:"leaf,omitempty"`
	Existing  []core.Member `json:"existing,omitempty"`
}

// TicketOf is the JSON form of t, secret included.
func TicketOf(t core.Ticket) Ticket {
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

// failure is the JSON body of every response with an error status.
type failure struct {
	Error string `json:"error"`
	Hint  string `json:"hint,omitempty"`
}

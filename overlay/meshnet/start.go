package meshnet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/overlay"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// joinTimeout bounds a join whose context has no deadline.
const joinTimeout = time.Minute

// DefaultPort is the UDP port of meshd, and a good choice for Config.Port.
const DefaultPort = 17946

// Store keeps the state of a member in another place than a directory, such as a Kubernetes Secret. [meshtypes.Store] has
// the contract of its methods Load, Save, Delete and Lock.
type Store = meshtypes.Store

// Config says where a gateway keeps its state and how it joins.
type Config struct {
	// Dir is the state directory, for keys and certificate; Start creates it. Without Dir and Store the state
	// is kept in memory, and the ticket must be an ephemeral one.
	Dir string
	// Ticket is the text of a ticket. It is redeemed if there is no state yet. An ephemeral ticket also replaces
	// an ephemeral member that has joined with another ticket.
	Ticket string
	// Store keeps the state in place of Dir. It may be nil.
	Store Store
	// Port is the UDP port. Zero means the port of the last run, or a free port. An issuer needs a fixed port.
	Port uint16
	// Endpoints are where other members reach this member from outside, such as the public side of a cloud NAT.
	// Each is ADDRESS:PORT or HOST:PORT. There are at most 8.
	Endpoints []string
	// Logger receives the log. With nil, nothing is logged.
	Logger *slog.Logger
	// Overlay has the rarely needed settings. A setting that is also a field above may be made in only one place.
	Overlay overlay.Config
}

// Start joins the mesh if there is no state yet, and starts the gateway. It does not wait for peers; a dial does.
// ctx bounds Start alone. Without a deadline, a join gives up after a minute.
//
// An ephemeral member whose certificate expires, because no issuer answers, joins again by itself if Config.Ticket is
// reusable. It is then a new member with new addresses. Its connections end, and its listeners and the sockets of
// [Gateway.ListenPacket] stay open. Dials wait for that join, so a member works again as soon as its machine wakes up.
//
// The errors include [ErrTicketExpired], [ErrNoPath] if no issuer answers, [ErrNoState] with neither state nor ticket, and
// [ErrStateExists] if the state belongs to another mesh than the ticket, or to a member that was removed.
func Start(ctx context.Context, cfg Config) (*Gateway, error) {
	ticket, ticketErr := overlay.ParseTicket(cfg.Ticket)
	c, err := cfg.overlay()
	// Without a configured place for the state, only an ephemeral ticket can work. Its member keeps the state in memory.
	switch {
	case err != nil:
		return nil, err
	case c.Store != nil: // the ticket matters only if the store has no state; open decides that
	case ticketErr == nil && ticket.Ephemeral():
		c.Store = new(overlay.MemStore)
	case ticketErr != nil && cfg.Ticket != "":
		return nil, fmt.Errorf("meshnet: Config.Ticket: %w", ticketErr)
	default:
		return nil, errors.New("meshnet: set Config.Dir, or set Config.Ticket to an ephemeral ticket, which needs no state")
	}
	if strings.TrimSpace(cfg.Ticket) == "" {
		ticketErr = errNoTicket
	}
	if err := c.Validate(); err != nil { // before a join spends the ticket
		return nil, err
	}
	mesh, err := open(ctx, c, ticket, ticketErr)
	if err != nil {
		return nil, err
	}
	reusable := ticketErr == nil && ticket.Ephemeral() && ticket.Uses() != 1 // the first join spends a single-use ticket
	if !reusable {
		return newGateway(ctx, mesh, c, nil), nil
	}
	return newGateway(ctx, mesh, c, &ticket), nil
}

// overlay merges the fields of cfg into a copy of cfg.Overlay. The Store of the result is nil if the program has named no
// place for the state.
func (cfg Config) overlay() (overlay.Config, error) {
	c := cfg.Overlay
	var errs []error
	// either records an error if a setting is made in both places.
	either := func(first, second string, both bool) {
		if both {
			errs = append(errs, fmt.Errorf("meshnet: set Config.%s or Config.%s, not both", first, second))
		}
	}
	if c.Device == overlay.DeviceTUN { // before a join spends the ticket
		errs = append(errs, fmt.Errorf("meshnet: Config.Overlay.Device: for a TUN device, call overlay.Open: %w", overlay.ErrUnsupported))
	}
	either("Dir", "Store", cfg.Dir != "" && cfg.Store != nil)
	either("Dir", "Overlay.Store", cfg.Dir != "" && c.Store != nil)
	either("Store", "Overlay.Store", cfg.Store != nil && c.Store != nil)
	either("Port", "Overlay.Port", cfg.Port != 0 && c.Port != 0)
	either("Logger", "Overlay.Logger", cfg.Logger != nil && c.Logger != nil)
	either("Endpoints", "Overlay.Endpoints and EndpointNames", len(cfg.Endpoints) > 0 && len(c.Endpoints)+len(c.EndpointNames) > 0)
	switch {
	case cfg.Dir != "":
		c.Store = overlay.OpenDir(cfg.Dir)
	case cfg.Store != nil:
		c.Store = cfg.Store
	}
	c.Port = cmp.Or(cfg.Port, c.Port)
	c.Logger = cmp.Or(cfg.Logger, c.Logger)
	// slices.Clip makes append copy, so that the caller's slices in cfg.Overlay stay unchanged.
	for _, text := range cfg.Endpoints {
		if endpoint, err := netip.ParseAddrPort(text); err == nil {
			c.Endpoints = append(slices.Clip(c.Endpoints), endpoint)
		} else {
			c.EndpointNames = append(slices.Clip(c.EndpointNames), text)
		}
	}
	return c, errors.Join(errs...)
}

var errNoTicket = errors.New("meshnet: the first start needs Config.Ticket, which an issuer of the mesh makes")

// open opens the mesh, and joins first if there is no state. It refuses the state of another mesh than the ticket's, and
// the state of a member that the mesh has excluded, for example by a revocation.
// ticketErr says why there is no usable ticket, and matters only if there is no state.
func open(ctx context.Context, c overlay.Config, ticket overlay.Ticket, ticketErr error) (*overlay.Mesh, error) {
	// An ephemeral ticket is tried even if there is state. Join keeps a member that has joined with this ticket, and
	// replaces an ephemeral member that has joined with another ticket.
	if ticketErr == nil && ticket.Ephemeral() {
		if err := join(ctx, c, ticket); errors.Is(err, overlay.ErrStateExists) {
			logger(c).Warn("the ticket is not used", "err", err)
		} else if err != nil {
			return nil, err
		}
	}
	mesh, err := overlay.OpenWithoutTUN(ctx, c)
	switch {
	case err == nil && ticketErr == nil && mesh.Status().Mesh.ID != ticket.MeshID().String():
		err = fmt.Errorf("meshnet: the ticket is for mesh %s (%v), and the state for another one; use an empty directory: %w", ticket.Mesh(), ticket.MeshID(), overlay.ErrStateExists)
		return nil, errors.Join(err, mesh.Close())
	case err == nil && mesh.Self().Excluded != "":
		err = fmt.Errorf("meshnet: this member was %s; to join again, use a new ticket and an empty directory: %w", mesh.Self().Excluded, overlay.ErrStateExists)
		return nil, errors.Join(err, mesh.Close())
	case !errors.Is(err, overlay.ErrNoState): // success, or an error that a join cannot fix
		return mesh, err
	case errors.Is(ticketErr, errNoTicket):
		return nil, fmt.Errorf("%w: %w", ticketErr, err)
	case ticketErr != nil:
		return nil, fmt.Errorf("meshnet: Config.Ticket: %w", ticketErr)
	}
	// There is no state, and the ticket is usable.
	if err := join(ctx, c, ticket); err != nil {
		return nil, err
	}
	return overlay.OpenWithoutTUN(ctx, c)
}

// join redeems the ticket and stores the new member's state in c.Store.
func join(ctx context.Context, c overlay.Config, ticket overlay.Ticket) error {
	if _, ok := ctx.Deadline(); !ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, joinTimeout)
		defer cancel()
	}
	_, err := overlay.Join(ctx, c.Store, ticket, overlay.JoinOptions{
		Port: c.Port, ListenPacket: c.ListenPacket, Logger: c.Logger, Now: c.Now,
		Seeds: c.Seeds, SeedNames: c.SeedNames, LookupHost: c.LookupHost,
	})
	return err
}

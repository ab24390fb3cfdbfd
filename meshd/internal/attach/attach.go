// Package attach connects OpenVPN routers and plain WireGuard peers to the mesh through this
// gateway.
//
// An attachment is a router, a WireGuard peer, or an OpenVPN server with its clients. A link is a network interface
// with the attachments behind it. There are three kinds of link:
//
//   - A router has its own openvpn.Endpoint. A tunnel "in place" reads the OpenVPN file of the end that it replaces.
//   - A hub has the wireguard.Endpoint that all peers of one port share.
//   - A server has the openvpn.Server that all its clients share. A server "in place" reads an existing server.conf.
//
// While an attachment is up, that is while authenticated packets arrive from it, its prefixes are routed to its
// interface and announced with the other prefixes of this gateway. When it falls silent they are withdrawn, and fail
// over to another gateway of the site that has them.
//
// An attachment may send only from its prefixes and its own tunnel addresses. This package checks every packet of a
// router, and the endpoint checks the packets of the other attachments. The rule therefore also holds on hosts without
// nftables and with keepHost. The firewall of package overlay restricts the destinations, except for a server in place,
// where the firewall of the host restricts them. For a tunnel in place, the host restricts both sources and destinations.
//
// # Terms
//
//   - An endpoint is the running tunnel software of a link, with its socket. It is not a remote address.
//   - The pool of a server is the subnet of its clients' addresses. A lease is a client's dynamic address in the pool.
//   - A server pushes routes to a client when the client connects. A server joins the mesh if it pushes the mesh's routes.
//   - A generated key is a WireGuard key that meshd creates and stores, because the entry does not give that key.
package attach

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"

	"golang.zx2c4.com/wireguard/tun"

	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/meshd/internal/routeset"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/openvpn"
)

// Set runs the attachments of one gateway. It also decides all routes that the gateway announces, and the routes within
// its site. The announced routes are those of Desired.BaseRoutes, of the route sets, and of the attachments that are up.
//
// Apply starts and stops the links. A link calls wake when an attachment goes up or down, and the goroutine follow then
// updates the mesh.
//
// Create a Set with New. All methods are safe for concurrent use.
type Set struct {
	cfg   Config
	log   *slog.Logger
	dirty chan struct{} // capacity 1: an attachment went up or down
	stop  context.CancelFunc
	wg    sync.WaitGroup

	links     atomic.Pointer[[]link]    // the running links; atomic, so that Status need not wait for Apply
	excluded  atomic.Pointer[[]Status]  // the peers that are refused, or whose generated key cannot be read or stored
	lastPaths atomic.Pointer[lastPaths] // the stored outer addresses of the attachments that were up
	// prefixes are the prefixes of all configured attachments, which servers push to their clients.
	prefixes atomic.Pointer[[]netip.Prefix]

	handovers  atomic.Pointer[handovers] // the interfaces that the running Apply holds; never nil
	nextUpdate atomic.Pointer[update]    // the next pass of follow, which has not read the attachments yet; never nil

	changing  chan struct{} // a semaphore of capacity 1, whose holder may change the fields below
	closed    bool
	ready     bool              // Apply has succeeded at least once
	revisions map[string]uint64 // core.HostTunnel.Revision, by the name of the entry
	want      Desired           // the state that the links were last started for
	applied   struct {          // what was last applied to the mesh
		routes      []core.Route
		attachments []core.Attachment
		prefixes    []netip.Prefix
		lan         []core.LANRoute
	}
}

// Mesh is the part of *core.Mesh that a Set needs.
type Mesh interface {
	Self() core.SelfStatus
	KnownPrefixes() []netip.Prefix
	AttachedElsewhere() map[netip.Prefix]bool
	SetRoutes(ctx context.Context, routes []core.Route) error
	SetAttachments(list []core.Attachment) error
	SetAttachedPrefixes(prefixes []netip.Prefix) error
	SetLANRoutes(routes []core.LANRoute) error
}

var _ Mesh = (*core.Mesh)(nil)

// Config is what New needs. All fields are required unless they say otherwise.
type Config struct {
	Mesh Mesh
	// Dir is the state directory, which keeps the last start time of every router's endpoint. Without that time, a router
	// would drop the packets as replays after a quick restart of this gateway, or after its clock was set back.
	Dir string
	// Store keeps the generated keys for plain WireGuard peers, and the last address of each attachment.
	Store core.Store
	// Device makes the interface of a router; nil means openvpn.OpenTUN.
	Device func(name string, mtu int) (openvpn.Device, error)
	// PeerDevice makes the interface of WireGuard peers; nil means a TUN interface of the kernel.
	PeerDevice func(name string, mtu int) tun.Device
	// Refusal says why a WireGuard peer, with its keys, has no access now. Apply leaves such a peer out. It may be nil.
	Refusal func(conf.WireGuard) error
	// Shape is core.Mesh.Shape, which puts a tunnel under the gateway's upload limit; nil means no shaping.
	Shape func(core.ReadFunc) core.ReadFunc
	// Unfiltered is core.Mesh.Unfiltered, which reports whether the ACL allows all traffic between two attached
	// addresses; nil means that there is no ACL.
	Unfiltered func(a, b netip.Addr) bool
	// AwaitCertificates is core.Mesh.AwaitCertificates, which waits until the ACL applies to the addresses of the
	// clients' certificates; nil means that there is no ACL.
	AwaitCertificates func(context.Context) (named bool, _ error)
	// Audit records the events of the clients of OpenVPN servers; only servers need it.
	Audit func(kind core.EventKind, name, text string)
	// Logger receives the log; nil discards it.
	Logger *slog.Logger
}

// Desired is the desired state of a Set.
type Desired struct {
	// Announce are the routes that this gateway announces regardless of the state of its attachments. Nil means all
	// granted prefixes, except those that overlap the prefixes of an attachment.
	Announce []core.Route
	// OpenVPN are the routers and servers, as conf.Load has read them.
	OpenVPN []conf.OpenVPN
	// WireGuard are the plain WireGuard peers, as conf.Load has read them.
	WireGuard []conf.WireGuard
	// Sets are the route sets. They must have passed routeset.Fit.
	Sets []routeset.Set
	// BestEffort lets Apply succeed although an attachment cannot be started. That attachment is down, with the cause
	// in its Status, and its interface and socket are tried again with backoff.
	BestEffort bool
}

// New makes a Set that does nothing until Apply is called.
func New(cfg Config) *Set {
	if cfg.Device == nil {
		cfg.Device = func(name string, mtu int) (openvpn.Device, error) { return openvpn.OpenTUN(name, mtu) }
	}
	ctx, stop := context.WithCancel(context.Background())
	s := &Set{cfg: cfg, log: cfg.Logger, dirty: make(chan struct{}, 1), stop: stop, changing: make(chan struct{}, 1)}
	if s.log == nil {
		s.log = slog.New(slog.DiscardHandler)
	}
	s.links.Store(new([]link))
	s.excluded.Store(new([]Status))
	s.prefixes.Store(new([]netip.Prefix))
	s.handovers.Store(new(handovers))
	s.revisions = make(map[string]uint64)
	s.nextUpdate.Store(newUpdate())
	s.loadLastPaths()
	s.wg.Go(func() { s.follow(ctx) }) // ends with Close
	return s
}

// Error is an error of one attachment.
type Error struct {
	List string // the list of the configuration that has the attachment: openvpn or wireguard
	Name string // the name of the attachment
	Err  error  // such as an *core.GrantError, or an error of a socket
}

// Error names the attachment.
func (e *Error) Error() string { return fmt.Sprintf("%s %s: %v", e.List, e.Name, e.Err) }

// Unwrap returns Err.
func (e *Error) Unwrap() error { return e.Err }

// Apply reconciles the Set with want. It leaves unchanged attachments alone, and stops, starts or restarts the others.
// After an error the previous state is in effect, but attachments that were to change may have been interrupted.
//
// An error of one attachment is an *Error. It wraps an *core.GrantError for a prefix that is not granted, or the
// reason why the interface or the socket cannot be opened. Other errors are those of the Mesh, such as of SetRoutes.
// ctx limits only this call, not the life of the attachments.
func (s *Set) Apply(ctx context.Context, want Desired) error {
	s.changing <- struct{}{}
	defer func() { <-s.changing }()
	if s.closed {
		return core.ErrClosed
	}
	granted := s.cfg.Mesh.Self().Granted
	if err := want.check(granted); err != nil {
		return err
	}
	before := *s.links.Load()
	// A spec describes one desired link. Running links that fit a spec are kept and reconfigured. The other links are
	// closed before the new links start, because a new link may need the same port or interface name.
	specs, excluded, err := s.specs(want)
	if err != nil {
		return err
	}
	kept, gone, added := diffLinks(before, specs)
	if err := preflight(added, gone); err != nil && !want.BestEffort {
		return err
	}
	undo, err := reconfigureLinks(kept, specs)
	if err != nil {
		return err
	}
	replaced, release := s.holdInterfaces(gone, added)
	defer release()
	// The prefixes of the links that will stop are withdrawn while their interfaces still exist. An interface that stays
	// remains attached, so that the ACL applies to it throughout.
	if err := s.announce(ctx, want, slices.Concat(kept, replaced), granted); err != nil {
		undo()
		return errors.Join(err, s.rollBack(ctx, before, granted))
	}
	for _, l := range gone {
		l.close()
	}
	started, err := s.start(ctx, added, want.BestEffort)
	if err != nil {
		undo()
		restarted, restartErr := s.restart(ctx, gone)
		restored := slices.Concat(kept, restarted)
		s.links.Store(&restored)
		return errors.Join(err, restartErr, s.rollBack(ctx, restored, granted))
	}
	running := sortLikeSpecs(slices.Concat(kept, started), specs)
	s.links.Store(&running)
	s.excluded.Store(&excluded)
	s.want = want
	s.ready = true
	for _, l := range replaced {
		s.revisions[l.spec().openVPN.Name]++
	}
	return s.announce(ctx, want, running, granted)
}

// restart starts new links with the specs of closed links. A link that cannot be opened keeps trying.
func (s *Set) restart(ctx context.Context, closed []link) ([]link, error) {
	var specs []spec
	for _, l := range closed {
		specs = append(specs, l.spec())
	}
	const retry = true
	return s.start(ctx, specs, retry)
}

// rollBack restores the announcements after a failed Apply.
func (s *Set) rollBack(ctx context.Context, links []link, granted []netip.Prefix) error {
	if !s.ready {
		return nil // the first Apply: there is nothing to restore
	}
	return s.announce(ctx, s.want, links, granted)
}

// check returns an *Error for the first prefix of an attachment that the gateway's certificate does not grant.
func (d Desired) check(granted []netip.Prefix) error {
	for _, a := range d.attached() {
		for _, p := range a.prefixes {
			if !within(p, granted) {
				return &Error{a.list, a.name, &core.GrantError{Prefix: p, Granted: granted}}
			}
		}
	}
	return nil
}

// within reports whether one of the prefixes in outer contains all of p.
func within(p netip.Prefix, outer []netip.Prefix) bool {
	return slices.ContainsFunc(outer, func(o netip.Prefix) bool { return o.Bits() <= p.Bits() && o.Contains(p.Addr()) })
}

// follow updates the mesh whenever an attachment goes up or down.
func (s *Set) follow(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-s.dirty:
		}
		s.changing <- struct{}{}
		u := s.nextUpdate.Swap(newUpdate()) // connecting OpenVPN clients wait for the result of this pass
		if s.ready && !s.closed {
			granted := s.cfg.Mesh.Self().Granted
			u.err = s.announce(ctx, s.want, *s.links.Load(), granted)
			if u.err != nil && ctx.Err() == nil {
				s.log.Error("prefixes of attached routers cannot be announced", "err", u.err)
			}
			close(u.done)
			s.saveLastPaths()
		} else {
			close(u.done)
		}
		<-s.changing
	}
}

// collectAttachments returns the interfaces of the open links, each with the prefixes of its attachments that are up.
// It also returns base extended by the routes to those prefixes.
func (s *Set) collectAttachments(links []link, base []core.Route, granted []netip.Prefix) ([]core.Attachment, []core.Route) {
	var list []core.Attachment
	routes := base
	for _, l := range links {
		a, behind, open := l.attachment()
		if !open {
			continue
		}
		if a.HostTunnel != nil {
			a.HostTunnel = new(*a.HostTunnel)
			a.HostTunnel.Revision = s.revisions[l.spec().openVPN.Name]
		}
		for _, r := range behind {
			if !within(r.Prefix, granted) { // a renewal of the certificate has reduced the grant
				s.log.Error("prefix of an attachment is no longer granted", "interface", a.Interface, "route", r.Prefix)
				continue
			}
			hasPrefix := func(other core.Attachment) bool { return slices.Contains(other.Prefixes, r.Prefix) }
			if slices.ContainsFunc(list, hasPrefix) {
				continue // a client is connected to two servers, and the first server keeps the prefix
			}
			a.Prefixes = append(a.Prefixes, r.Prefix)
			// The address of a phone may lie in a network that is announced anyway.
			announced := slices.ContainsFunc(routes, func(o core.Route) bool { return o.Prefix.Overlaps(r.Prefix) })
			if !announced {
				routes = append(routes, r)
			}
		}
		list = append(list, a)
	}
	return list, routes
}

// announce updates the mesh with want and with the attachments of links that are up. It passes to the mesh only what
// has changed since the last call. The caller holds s.changing.
func (s *Set) announce(ctx context.Context, want Desired, links []link, granted []netip.Prefix) error {
	list, routes := s.collectAttachments(links, routeset.Merge(want.BaseRoutes(granted), want.Sets), granted)
	// The first call also sets empty lists, because the mesh may have the routes of the previous process.
	first := s.applied.routes == nil // routes is never nil
	if prefixes := want.Prefixes(); first || !slices.Equal(prefixes, s.applied.prefixes) {
		if err := s.cfg.Mesh.SetAttachedPrefixes(prefixes); err != nil {
			return err
		}
		s.applied.prefixes = prefixes
		s.prefixes.Store(&prefixes)
	}
	if first || !slices.Equal(routes, s.applied.routes) {
		if err := s.cfg.Mesh.SetRoutes(ctx, routes); err != nil {
			return err
		}
		s.applied.routes = routes
	}
	if !reflect.DeepEqual(list, s.applied.attachments) {
		if err := s.cfg.Mesh.SetAttachments(list); err != nil {
			return err
		}
		s.applied.attachments = list
	}
	if lan := routeset.LAN(want.Sets); first || !slices.Equal(lan, s.applied.lan) {
		if err := s.cfg.Mesh.SetLANRoutes(lan); err != nil {
			return err
		}
		s.applied.lan = lan
	}
	return nil
}

// BaseRoutes returns the routes that the gateway announces without any attachment and any route set. These are d.Announce
// or, by default, the granted prefixes that are not behind an attachment. The result is never nil.
func (d Desired) BaseRoutes(granted []netip.Prefix) []core.Route {
	if d.Announce != nil {
		return append([]core.Route{}, d.Announce...)
	}
	routes := []core.Route{}
	for _, g := range granted {
		behind := slices.ContainsFunc(d.attached(), func(a attached) bool { return a.takesFrom(g) })
		if !behind {
			routes = append(routes, core.Route{Prefix: g})
		}
	}
	return routes
}

// wake schedules an update of the mesh.
func (s *Set) wake() {
	select {
	case s.dirty <- struct{}{}:
	default:
	}
}

// Status returns the state of every attachment, in the order of the configuration. Excluded WireGuard peers come last.
func (s *Set) Status() []Status {
	out := []Status{}
	for _, l := range *s.links.Load() {
		out = append(out, l.status()...)
	}
	return append(withoutMovedClients(out), *s.excluded.Load()...)
}

// Close sends an exit notification where configured, withdraws the prefixes and deletes the
// interfaces. It waits for all goroutines, and is idempotent. The mesh must still be open.
func (s *Set) Close() error {
	s.stop()
	s.wg.Wait()
	s.changing <- struct{}{}
	defer func() { <-s.changing }()
	if s.closed {
		return nil
	}
	s.closed = true
	links := *s.links.Load()
	var err error
	if s.ready {
		s.saveLastPaths()
		var noLinks []link // withdraws the prefixes of all attachments
		err = s.announce(context.Background(), s.want, noLinks, s.cfg.Mesh.Self().Granted)
	}
	if errors.Is(err, core.ErrClosed) {
		err = nil // the mesh ended by itself: there is nothing to withdraw from
	}
	var wg sync.WaitGroup
	for _, l := range links {
		wg.Go(l.close) // in parallel: an exit notification may take a second
	}
	wg.Wait()
	s.links.Store(new([]link))
	return err
}

// Package attach connects OpenVPN routers and plain WireGuard peers to the mesh through this
// gateway.
//
// Each configured router is an openvpn.Endpoint on its own network interface; all peers of one
// port share a wireguard.Endpoint, and all clients an openvpn.Server. While an attachment is up, that is while authenticated
// packets arrive from it, its prefixes are routed to that interface and announced with the
// others of this gateway. When it falls silent they are withdrawn, and fail over to another
// gateway of the site that has them.
//
// An attachment may send only from its prefixes and its own tunnel addresses. This is checked
// on every packet, here for routers and by the endpoint for the others, so it also holds on hosts
// without nftables and with keepHost. The firewall (package overlay) restricts the
// destinations. For an OpenVPN server that is read in place, the firewall of the host does.
package attach

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"path/filepath"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"

	"golang.zx2c4.com/wireguard/tun"

	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/meshd/internal/routeset"
	"github.com/planetmesh/planetmesh/overlay"
	"github.com/planetmesh/planetmesh/overlay/openvpn"
)

// Set is the attachments of one gateway, and with them all that it announces
// and routes within its site.
// New makes one. All methods are safe for concurrent use.
type Set struct {
	cfg   Config
	log   *slog.Logger
	dirty chan struct{} // capacity 1: an attachment went up or down
	stop  context.CancelFunc
	wg    sync.WaitGroup

	links   atomic.Pointer[[]link]    // for Status
	keyless atomic.Pointer[[]Status]  // the peers that are refused, or whose generated key cannot be read or stored
	last    atomic.Pointer[lastPaths] // as in the Store
	// prefixes are those of all configured attachments, which servers push to their clients.
	prefixes atomic.Pointer[[]netip.Prefix]

	nextUpdate atomic.Pointer[update] // never nil; has not read the attachments yet

	changing chan struct{} // semaphore of one: its holder may change the fields below
	closed   bool
	ready    bool // once Apply has succeeded
	want     Desired
	applied  struct { // what was last applied to the mesh
		routes      []overlay.Route
		attachments []overlay.Attachment
		prefixes    []netip.Prefix
		lan         []overlay.LANRoute
	}
}

// Mesh is what a Set needs of a mesh; *overlay.Mesh is one.
type Mesh interface {
	Self() overlay.SelfStatus
	KnownPrefixes() []netip.Prefix
	AttachedElsewhere() map[netip.Prefix]bool
	SetRoutes(ctx context.Context, routes []overlay.Route) error
	SetAttachments(list []overlay.Attachment) error
	SetAttachedPrefixes(prefixes []netip.Prefix) error
	SetLANRoutes(routes []overlay.LANRoute) error
}

var _ Mesh = (*overlay.Mesh)(nil)

// Config is what New needs. All fields are required unless they say otherwise.
type Config struct {
	Mesh Mesh
	// Dir is the state directory. The last start time of every endpoint is
	// kept in it, so that a router does not take what comes after a quick
	// restart, or after the clock was set back, for a replay.
	Dir string
	// Store keeps the generated keys for plain WireGuard peers, and the last address of each attachment.
	Store overlay.Store
	// Device makes the interface of a router; nil means openvpn.OpenTUN.
	Device func(name string, mtu int) (openvpn.Device, error)
	// PeerDevice makes that of WireGuard peers; nil means one of the kernel.
	PeerDevice func(name string, mtu int) tun.Device
	// Refusal says why a WireGuard peer, with its keys, has no access now. Apply leaves such a peer out. It may be nil.
	Refusal func(conf.WireGuard) error
	// Shape is overlay.Mesh.Shape; nil means no shaping.
	Shape func(overlay.ReadFunc) overlay.ReadFunc
	// Unfiltered is overlay.Mesh.Unfiltered; nil means that there is no ACL.
	Unfiltered func(a, b netip.Addr) bool
	// AwaitCertificates is overlay.Mesh.AwaitCertificates; nil means that there is no ACL.
	AwaitCertificates func(context.Context) (named bool, _ error)
	// Audit records the events of the clients of OpenVPN servers; only servers need it.
	Audit func(kind overlay.EventKind, name, text string)
	// Logger receives the log; nil discards it.
	Logger *slog.Logger
}

// Desired is the desired state of a Set.
type Desired struct {
	// Announce is what this gateway announces whatever its routers do. Nil
	// means all that is granted, except grants that overlap the prefixes of
	// an attachment.
	Announce []overlay.Route
	// OpenVPN are the attachments, as conf.Load read them.
	OpenVPN []conf.OpenVPN
	// WireGuard are the plain peers, likewise.
	WireGuard []conf.WireGuard
	// Sets are the route sets, which fit (routeset.Fit).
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
	s.keyless.Store(new([]Status))
	s.prefixes.Store(new([]netip.Prefix))
	s.nextUpdate.Store(newUpdate())
	s.loadLastPaths()
	s.wg.Go(func() { s.follow(ctx) }) // ends with Close
	return s
}

// Error is an error of one attachment.
type Error struct {
	List string // of the configuration: openvpn or wireguard
	Name string // of the attachment
	Err  error  // such as an *overlay.GrantError, or an error of a socket
}

// Error names the attachment.
func (e *Error) Error() string { return fmt.Sprintf("%s %s: %v", e.List, e.Name, e.Err) }

// Unwrap returns Err.
func (e *Error) Unwrap() error { return e.Err }

// Apply reconciles the Set with want: unchanged attachments are left alone,
// others are stopped, started, or started again. After an error all is as it
// was before, except that routers whose attachment was to change may have been
// interrupted. It returns an *Error about an attachment: an
// *overlay.GrantError for a prefix that is not granted, or what keeps its
// interface or socket from being opened; else what Mesh.SetRoutes returns. ctx
// bounds Apply only.
func (s *Set) Apply(ctx context.Context, want Desired) error {
	s.changing <- struct{}{}
	defer func() { <-s.changing }()
	if s.closed {
		return overlay.ErrClosed
	}
	granted := s.cfg.Mesh.Self().Granted
	if err := want.check(granted); err != nil {
		return err
	}
	before := *s.links.Load()
	specs, keyless, err := s.specs(want)
	if err != nil {
		return err
	}
	kept, gone, added := compare(before, specs)
	if err := checkServers(added...); err != nil && !want.BestEffort { // a stopped server could not start again
		return err
	}
	undo, err := adapt(kept, specs)
	if err != nil {
		return err
	}
	if err := s.announce(ctx, want, kept, granted); err != nil {
		undo()
		return errors.Join(err, s.rollBack(ctx, before, granted))
	}
	for _, l := range gone {
		l.close()
	}
	started, err := s.start(ctx, added, want.BestEffort)
	if err != nil {
		undo()
		var stopped []spec
		for _, l := range gone {
			stopped = append(stopped, l.spec())
		}
		again, againErr := s.start(ctx, stopped, true)
		before = slices.Concat(kept, again)
		s.links.Store(&before)
		return errors.Join(err, againErr, s.rollBack(ctx, before, granted))
	}
	now := inOrder(slices.Concat(kept, started), specs)
	s.links.Store(&now)
	s.keyless.Store(&keyless)
	s.want, s.ready = want, true
	return s.announce(ctx, want, now, granted)
}

// rollBack restores the announcements after a failed Apply.
func (s *Set) rollBack(ctx context.Context, links []link, granted []netip.Prefix) error {
	if !s.ready {
		return nil // the first Apply: there is nothing to restore
	}
	return s.announce(ctx, s.want, links, granted)
}

// check finds prefixes that the certificate does not grant.
func (d Desired) check(granted []netip.Prefix) error {
	for _, a := range d.attached() {
		for _, p := range a.prefixes {
			if !within(p, granted) {
				return &Error{a.list, a.name, &overlay.GrantError{Prefix: p, Granted: granted}}
			}
		}
	}
	return nil
}

func within(p netip.Prefix, granted []netip.Prefix) bool {
	return slices.ContainsFunc(granted, func(g netip.Prefix) bool { return g.Bits() <= p.Bits() && g.Contains(p.Addr()) })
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
		u := s.nextUpdate.Swap(newUpdate())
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

// announce updates the mesh with the attachments that are up. The caller holds s.changing.
func (s *Set) announce(ctx context.Context, want Desired, links []link, granted []netip.Prefix) error {
	routes := routeset.Merge(want.Base(granted), want.Sets)
	var list []overlay.Attachment
	for _, l := range links {
		a, behind, open := l.attachment()
		if !open {
			continue
		}
		for _, r := range behind {
			if !within(r.Prefix, granted) { // the certificate was renewed with less
				s.log.Error("prefix of an attachment is no longer granted", "interface", a.Interface, "route", r.Prefix)
				continue
			}
			if slices.ContainsFunc(list, func(other overlay.Attachment) bool { return slices.Contains(other.Prefixes, r.Prefix) }) {
				continue // a client is connected to two servers
			}
			a.Prefixes = append(a.Prefixes, r.Prefix)
			// The address of a phone may lie in a network that is announced anyway.
			if !slices.ContainsFunc(routes, func(o overlay.Route) bool { return o.Prefix.Overlaps(r.Prefix) }) {
				routes = append(routes, r)
			}
		}
		list = append(list, a)
	}
	first := s.applied.routes == nil // the mesh may have the routes of the previous process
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

// Base is what is announced without any attachment and any route set. It is never
// nil.
func (d Desired) Base(granted []netip.Prefix) []overlay.Route {
	if d.Announce != nil {
		return append([]overlay.Route{}, d.Announce...)
	}
	routes := []overlay.Route{}
	for _, g := range granted {
		behind := slices.ContainsFunc(d.attached(), func(a attached) bool { return a.has(g) })
		if !behind {
			routes = append(routes, overlay.Route{Prefix: g})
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

// Status is what every attachment does, in the order of the configuration.
func (s *Set) Status() []Status {
	out := []Status{}
	for _, l := range *s.links.Load() {
		out = append(out, l.status()...)
	}
	return append(withoutMovedClients(out), *s.keyless.Load()...)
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
		err = s.announce(context.Background(), s.want, nil, s.cfg.Mesh.Self().Granted)
	}
	if errors.Is(err, overlay.ErrClosed) {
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

// times is where the last start time of an attachment is kept.
func (s *Set) times(name string) timeCache {
	return timeCache{openvpn.TimeFile(filepath.Join(s.cfg.Dir, "openvpn-"+name+".time")), s.log}
}

// timeCache is a TimeFile whose errors are warnings. The tunnel then depends on the wall clock.
type timeCache struct {
	openvpn.TimeFile
	log *slog.Logger
}

// Load implements openvpn.TimeStore.
func (c timeCache) Load() (uint32, error) {
	last, err := c.TimeFile.Load()
	if err != nil {
		c.log.Warn("start time of the last run is lost", "err", err)
	}
	return last, nil
}

// Save implements openvpn.TimeStore.
func (c timeCache) Save(t uint32) error {
	if err := c.TimeFile.Save(t); err != nil {
		c.log.Warn("start time is not stored", "err", err)
	}
	return nil
}

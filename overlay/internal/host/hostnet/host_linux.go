package hostnet

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"math"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// Host keeps the network of this host as desired. Use Open to make one. Its
// methods may be called from several goroutines at once.
type Host struct {
	cfg    Config
	log    *slog.Logger
	nl     *netlink.Handle
	store  store   // the journal file
	sys    sysctls // the kernel settings
	routes *mirror // a copy of the main routing table, shared with Config.Beside

	closeOnce sync.Once
	closed    chan struct{} // closed by Close
	closeErr  error         // valid once closeOnce is done

	// semaphore has capacity 1 and serves as a mutex that a context can interrupt; see lock.
	// It serialises all access to the host, and guards journal, unsaved, bypass and withoutExit.
	semaphore chan struct{}
	journal   *journal      // the changes to undo, as they are on disk
	unsaved   bool          // a disk fault has prevented the last write, so journal is newer than its file
	bypass    []BypassRoute // the installed bypass routes; the slice is replaced, never modified

	withoutExit bool // the last SetExit has made sure that no exit rule and no exit route is installed

	preferred atomic.Pointer[map[netip.Addr]BypassRoute] // the routes of PreferBypass, by destination
}

// Open undoes what an earlier run with this link or journal left behind, and
// returns a Host that has changed nothing yet. It fails with an error that
// matches os.ErrPermission if the process lacks CAP_NET_ADMIN, and with one
// that matches ErrJournal, having changed nothing, if the journal cannot be
// trusted.
func Open(cfg Config) (*Host, error) { return open(cfg, sysctls{}) }

func open(cfg Config, sys sysctls) (*Host, error) {
	if err := cfg.validate(); err != nil {
		return nil, fmt.Errorf("host network: %w", err)
	}
	h, err := newHost(cfg, sys)
	if err != nil {
		return nil, err
	}
	if err := h.recoverJournal(); err != nil {
		h.closeSockets()
		return nil, fmt.Errorf("host network: %w", err)
	}
	return h, nil
}

// newHost returns a Host that has not read its journal.
func newHost(cfg Config, sys sysctls) (*Host, error) {
	log := cfg.Logger
	if log == nil {
		log = slog.New(slog.DiscardHandler)
	}
	nl, err := netlink.NewHandle(unix.NETLINK_ROUTE)
	if err != nil {
		return nil, fmt.Errorf("host network: open netlink: %w", err)
	}
	h := &Host{
		cfg: cfg, log: log, nl: nl, store: store{cfg.Journal}, sys: sys, routes: new(mirror),
		closed: make(chan struct{}), semaphore: make(chan struct{}, 1),
		journal: &journal{place: currentPlace(), link: cfg.Link},
	}
	if cfg.Beside != nil {
		h.routes = cfg.Beside.routes
	}
	return h, nil
}

// recoverJournal deals with the journal of a run that did not close. There are three cases:
//   - The journal is from another boot or network namespace. It is discarded.
//   - Config.Keep is set, and the overlay interface is still the same. The Host adopts the journal and its changes.
//   - Otherwise the journalled changes are undone.
func (h *Host) recoverJournal() error {
	if err := h.checkPermission(); err != nil {
		return err
	}
	previous, err := h.store.load()
	if h.cfg.AllowBadDisk && isDiskFault(err) {
		h.log.Warn("the journal of an earlier run is lost; the sysctls that it has changed stay until a reboot", "err", err)
	} else if err != nil {
		return err
	}
	if previous != nil && previous.place.differsFrom(h.journal.place) {
		// The changes are gone with a reboot, or are in another network namespace; similar state here
		// belongs to another program.
		h.log.Info("the changes of an earlier run are gone: the host or its container was restarted",
			"addresses", len(previous.addresses), "routes", len(previous.lan), "settings", len(previous.settings))
		previous = nil
	}
	if previous != nil && h.cfg.Keep && h.isSameInterface(previous) {
		h.log.Info("adopting the state left by the previous process",
			"addresses", len(previous.addresses), "routes", len(previous.lan), "settings", len(previous.settings))
		h.journal = previous
		return h.removeBypass(h.cfg.Link) // installed again when the peers' endpoints are known
	}
	if previous != nil {
		previous.place = h.journal.place
		h.log.Info("cleaning up after an unclean shutdown",
			"addresses", len(previous.addresses), "routes", len(previous.lan), "settings", len(previous.settings))
		h.journal = previous
	}
	// undo runs without a journal too, because the routes into the overlay and the bypass routes are not journalled.
	err = h.undo(h.cfg.Link)
	if h.journal.link != h.cfg.Link { // the earlier run had another overlay interface
		h.journal.link = h.cfg.Link
		h.journal.index = 0
	}
	return err
}

// isSameInterface reports whether a journal describes the present overlay interface: same name, same index, same boot.
func (h *Host) isSameInterface(j *journal) bool {
	l, err := h.link(h.cfg.Link)
	return err == nil && j.link == h.cfg.Link && j.index == l.Attrs().Index && j.place.boot == h.journal.place.boot
}

// changeNothing asks the kernel to delete an address of an interface that cannot exist. The kernel checks the permission,
// takes the RTNL lock, and then finds nothing (inet_rtm_deladdr in net/ipv4/devinet.c).
// The request therefore tests for CAP_NET_ADMIN, and waits for any change that is in progress.
func changeNothing(nl *netlink.Handle) error {
	loopback := net.IPNet{IP: net.IPv4(127, 0, 0, 1), Mask: net.CIDRMask(32, 32)}
	return nl.AddrDel(nil, &netlink.Addr{IPNet: &loopback, LinkIndex: math.MaxInt32})
}

func (h *Host) checkPermission() error {
	if err := changeNothing(h.nl); errors.Is(err, fs.ErrPermission) {
		return fmt.Errorf("no permission to change the network (run as root or grant CAP_NET_ADMIN): %w", err)
	}
	return nil
}

// undo rolls back all changes. It first removes the bypass routes and the overlay routes, both of the given interface
// and of the journal's interface. Addresses, routes through hosts of LANs and settings follow in this order.
// undo continues after errors, and whatever it could not undo stays in the journal.
func (h *Host) undo(link string) error {
	errs := []error{h.followRenames()}
	links := []string{h.journal.link}
	if link != h.journal.link {
		links = append(links, link)
	}
	for _, name := range links {
		errs = append(errs, h.removeBypass(name), h.setAroundTunnels(name, nil))
		l, err := h.link(name)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err == nil {
			err = h.removeRoutes(l)
		}
		errs = append(errs, err)
	}
	// Each of the three steps returns the entries that it could not undo, and these form the new journal.
	rest := h.journal.clone()
	addresses, err := h.removeAddresses(h.journal.link, h.journal.addresses)
	rest.addresses = addresses
	errs = append(errs, err)
	lan, err := h.removeLAN(h.journal.lan)
	rest.lan = lan
	errs = append(errs, err)
	settings, err := h.restore(h.journal.settings)
	rest.settings = settings
	errs = append(errs, err)
	h.journal = rest
	return errors.Join(append(errs, h.save(rest))...)
}

// Apply brings the host into the desired state, and changes only what differs. It continues after an error, so that
// one bad route does not block the others, and returns all errors joined. These may include:
//   - a *CollisionError for each prefix that this host uses itself,
//   - errors.ErrUnsupported if d needs IPv6 and IPv6 is disabled,
//   - os.ErrNotExist if an interface is missing,
//   - ErrClosed.
//
// If d is invalid, Apply changes nothing. If the journal cannot be written, Apply skips the changes that need it.
func (h *Host) Apply(ctx context.Context, d Desired) error {
	if err := d.validate(); err != nil {
		return fmt.Errorf("host network: %w", err)
	}
	if err := h.lock(ctx); err != nil {
		return err
	}
	defer h.unlock()
	if err := h.apply(ctx, d); err != nil {
		return fmt.Errorf("host network: %w", err)
	}
	return nil
}

// apply does the work of Apply. The caller holds the lock.
func (h *Host) apply(ctx context.Context, d Desired) error {
	link, err := h.link(h.cfg.Link)
	if err != nil {
		return err
	}
	errs := []error{h.followRenames()}
	if h.unsaved { // the disk may have recovered
		errs = append(errs, h.save(h.journal))
	}
	h.journal.index = link.Attrs().Index // reaches the disk when the first address is journalled
	if !h.sys.ipv6(h.cfg.Link) {
		var err error
		d, err = d.withoutIPv6()
		errs = append(errs, err)
	}
	errs = append(errs, h.applyLink(link, d.MTU), h.applyAddresses(link, d.Addresses), h.deleteSharedLocalRoutes(link, d.Addresses))
	if ctx.Err() == nil {
		errs = append(errs, h.applySettings(link, d))
	}
	if ctx.Err() == nil {
		errs = append(errs, h.applyLAN(d), h.applyRoutes(link, d.Routes))
	}
	return errors.Join(append(errs, ctx.Err())...)
}

// withoutIPv6 returns d without its IPv6 addresses, routes and forwarding. If d has any of these, it also returns an error.
func (d Desired) withoutIPv6() (Desired, error) {
	rest := d
	rest.Addresses = slices.DeleteFunc(slices.Clone(d.Addresses), func(p netip.Prefix) bool { return p.Addr().Is6() })
	rest.Routes = slices.DeleteFunc(slices.Clone(d.Routes), func(r Route) bool { return r.Prefix.Addr().Is6() })
	rest.LAN = slices.DeleteFunc(slices.Clone(d.LAN), func(r LANRoute) bool { return r.Prefix.Addr().Is6() })
	rest.Forward6 = false
	addresses := len(d.Addresses) - len(rest.Addresses)
	routes := len(d.Routes) - len(rest.Routes) + len(d.LAN) - len(rest.LAN)
	if addresses+routes == 0 && !d.Forward6 {
		return d, nil
	}
	return rest, fmt.Errorf("ipv6 is switched off on this host, %d addresses and %d routes left out: %w",
		addresses, routes, errors.ErrUnsupported)
}

// link looks up an interface by name. The error matches fs.ErrNotExist if there is no such interface.
func (h *Host) link(name string) (netlink.Link, error) {
	l, err := h.nl.LinkByName(name)
	if _, ok := errors.AsType[netlink.LinkNotFoundError](err); ok {
		return nil, fmt.Errorf("interface %s: %w", name, fs.ErrNotExist)
	}
	if err != nil {
		return nil, fmt.Errorf("interface %s: %w", name, err)
	}
	return l, nil
}

// applyLink sets the MTU of the overlay interface, unless mtu is 0, and brings the interface up.
func (h *Host) applyLink(l netlink.Link, mtu int) error {
	var errs []error
	if mtu != 0 && l.Attrs().MTU != mtu {
		if err := h.nl.LinkSetMTU(l, mtu); err != nil {
			errs = append(errs, fmt.Errorf("set mtu %d of %s: %w", mtu, h.cfg.Link, err))
		}
	}
	if l.Attrs().Flags&net.FlagUp == 0 {
		if err := h.nl.LinkSetUp(l); err != nil {
			errs = append(errs, fmt.Errorf("bring %s up: %w", h.cfg.Link, err))
		}
	}
	return errors.Join(errs...)
}

// applySettings collects the kernel settings that d needs. It restores the journalled settings that are not among
// them, and then writes the settings that differ.
func (h *Host) applySettings(overlay netlink.Link, d Desired) error {
	links, errs := h.forwardingLinks(overlay, d)
	wanted, err := h.forwardingSettings(links, d.Forward4 && len(links) > 0, d.Forward6 && len(links) > 0)
	if err == nil {
		wanted, err = h.withProxies(wanted, d.Proxy)
	}
	if err != nil {
		return errors.Join(append(errs, err)...)
	}
	for _, name := range d.ValidMark {
		if l, err := h.link(name); err == nil { // a missing interface needs no setting
			wanted = append(wanted, wantedSetting{key: setting4(name, srcValidMark), value: "1", index: l.Attrs().Index})
		}
	}
	if d.NoGROList {
		more, err := h.groListSettings()
		if err != nil {
			return errors.Join(append(errs, err)...)
		}
		wanted = append(wanted, more...)
	}
	return errors.Join(append(errs, h.restoreUnwanted(wanted), h.writeSettings(wanted))...)
}

// forwardingLinks returns the overlay interface and the interfaces of d.Forward without duplicates, or nothing if d
// wants no forwarding. errs has an error for each interface whose lookup has failed.
func (h *Host) forwardingLinks(overlay netlink.Link, d Desired) (links []netlink.Link, errs []error) {
	anyFamily := d.Forward4 || d.Forward6
	if len(d.Forward) == 0 || !anyFamily {
		return nil, nil
	}
	links = append(links, overlay)
	for _, name := range d.Forward {
		l, err := h.link(name)
		if err != nil {
			errs = append(errs, fmt.Errorf("forward: %w", err))
		} else if !slices.ContainsFunc(links, func(o netlink.Link) bool { return o.Attrs().Index == l.Attrs().Index }) {
			links = append(links, l)
		}
	}
	return links, errs
}

// Close undoes everything that this Host did. It removes the routes and addresses, restores the settings that
// still have our value in reverse order, and then deletes the journal. It waits for an Apply in progress.
// Whatever could not be undone stays in the journal for the next Open. Further calls return the same error.
func (h *Host) Close() error {
	h.shutdown(func() error { return h.undo(h.cfg.Link) })
	return h.closeErr
}

// Detach is Close without undoing anything. The journal stays for an Open with Config.Keep.
func (h *Host) Detach() { h.shutdown(func() error { return nil }) }

// shutdown marks the Host as closed, calls undo and closes the sockets, all under the lock. Only the first call has an effect.
func (h *Host) shutdown(undo func() error) {
	h.closeOnce.Do(func() {
		h.semaphore <- struct{}{}
		close(h.closed)
		if err := undo(); err != nil {
			h.closeErr = fmt.Errorf("host network: %w", err)
		}
		h.closeSockets()
		<-h.semaphore
	})
}

func (h *Host) closeSockets() {
	h.nl.Close()
	if h.cfg.Beside == nil {
		h.routes.close()
	}
}

// lock waits for exclusive access to the host. It fails if ctx ends or the Host is closed; otherwise the caller must unlock.
func (h *Host) lock(ctx context.Context) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	select {
	case h.semaphore <- struct{}{}:
	case <-h.closed:
		return ErrClosed
	case <-ctx.Done():
		return ctx.Err()
	}
	// If the Host is closed and the semaphore is free, the select above may have chosen either case.
	select {
	case <-h.closed:
		h.unlock()
		return ErrClosed
	default:
		return nil
	}
}

func (h *Host) unlock() { <-h.semaphore }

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
	store  store
	sys    sysctls
	routes *mirror

	closeOnce sync.Once
	closed    chan struct{} // closed by Close
	closeErr  error         // valid once closeOnce is done

	turn    chan struct{} // holds one token: its holder may change the host
	journal *journal      // guarded by turn; what is on disk
	unsaved bool          // guarded by turn; the disk was full, and journal is ahead of it
	bypass  []BypassRoute // guarded by turn; those that stand, replaced whole

	withoutExit bool // guarded by turn; SetExit has found or left no rule and no route

	preferred atomic.Pointer[map[netip.Addr]BypassRoute]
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
		closed: make(chan struct{}), turn: make(chan struct{}, 1),
		journal: &journal{place: here(), link: cfg.Link},
	}
	if cfg.Beside != nil {
		h.routes = cfg.Beside.routes
	}
	if err := h.recoverJournal(); err != nil {
		h.closeSockets()
		return nil, fmt.Errorf("host network: %w", err)
	}
	return h, nil
}

// recoverJournal brings the host back to where it was before a run that did not close.
func (h *Host) recoverJournal() error {
	if err := h.checkPermission(); err != nil {
		return err
	}
	left, err := h.store.load()
	if h.cfg.AllowBadDisk && isDiskFault(err) {
		h.log.Warn("the journal of an earlier run is lost; the sysctls that it has changed stay until a reboot", "err", err)
	} else if err != nil {
		return err
	}
	if left != nil && left.place.left(h.journal.place) {
		// The changes are gone with a reboot, or are in another network namespace; similar state here
		// belongs to another program.
		h.log.Info("the changes of an earlier run are gone: the host or its container was restarted",
			"addresses", len(left.addresses), "routes", len(left.lan), "settings", len(left.settings))
		left = nil
	}
	if left != nil && h.cfg.Keep && h.isSame(left) {
		h.log.Info("adopting the state left by the previous process",
			"addresses", len(left.addresses), "routes", len(left.lan), "settings", len(left.settings))
		h.journal = left
		return h.removeBypass(h.cfg.Link) // installed again when the peers' endpoints are known
	}
	if left != nil {
		left.place = h.journal.place
		h.log.Info("cleaning up after an unclean shutdown",
			"addresses", len(left.addresses), "routes", len(left.lan), "settings", len(left.settings))
		h.journal = left
	}
	err = h.undo(h.cfg.Link)
	if h.journal.link != h.cfg.Link {
		h.journal.link, h.journal.index = h.cfg.Link, 0
	}
	return err
}

// isSame reports whether the interface of a journal is the one that we are for.
func (h *Host) isSame(left *journal) bool {
	l, err := h.link(h.cfg.Link)
	return err == nil && left.link == h.cfg.Link && left.index == l.Attrs().Index && left.place.boot == h.journal.place.boot
}

// changeNothing asks the kernel to delete an address of an interface that cannot exist. It checks the permission,
// takes the RTNL lock, and then finds nothing (inet_rtm_deladdr in net/ipv4/devinet.c).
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

// undo rolls back everything: bypass routes, routes and addresses of the link of the journal and of
// the given one, routes through hosts of LANs, then settings. It continues after errors; what could
// not be undone stays in the journal.
func (h *Host) undo(link string) error {
	errs := []error{h.follow()}
	links := []string{h.journal.link}
	if link != h.journal.link {
		links = append(links, link)
	}
	for _, name := range links {
		errs = append(errs, h.removeBypass(name))
		l, err := h.link(name)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err == nil {
			err = h.removeRoutes(l)
		}
		errs = append(errs, err)
	}
	rest := h.journal.clone()
	addresses, err := h.removeAddresses(h.journal.link, h.journal.addresses)
	rest.addresses, errs = addresses, append(errs, err)
	lan, err := h.removeLAN(h.journal.lan)
	rest.lan, errs = lan, append(errs, err)
	settings, err := h.restore(h.journal.settings)
	rest.settings, errs = settings, append(errs, err)
	h.journal = rest
	return errors.Join(append(errs, h.save(rest))...)
}

// Apply makes the host as desired and changes nothing that is so already. It
// goes on after an error, so that one bad route does not take the others with
// it, and returns all errors joined. Among them may be a *CollisionError for
// each prefix that this host has itself, errors that match errors.ErrUnsupported
// if IPv6 was asked for and is switched off, os.ErrNotExist if an interface is
// missing, and ErrClosed. If the desired state is not valid in itself, or what
// is needed to undo it cannot be written to disk, nothing that needs it
// changes.
func (h *Host) Apply(ctx context.Context, d Desired) error {
	if err := d.validate(); err != nil {
		return fmt.Errorf("host network: %w", err)
	}
	if err := h.take(ctx); err != nil {
		return err
	}
	defer h.release()
	if err := h.apply(ctx, d); err != nil {
		return fmt.Errorf("host network: %w", err)
	}
	return nil
}

func (h *Host) apply(ctx context.Context, d Desired) error {
	link, err := h.link(h.cfg.Link)
	if err != nil {
		return err
	}
	errs := []error{h.follow()}
	if h.unsaved {
		errs = append(errs, h.save(h.journal))
	}
	h.journal.index = link.Attrs().Index // on disk with the first address
	if !h.sys.ipv6(h.cfg.Link) {
		var err error
		d, err = d.withoutIPv6()
		errs = append(errs, err)
	}
	errs = append(errs, h.applyLink(link, d.MTU), h.applyAddresses(link, d.Addresses), h.shareAddresses(link, d.Addresses))
	if ctx.Err() == nil {
		errs = append(errs, h.applySettings(link, d))
	}
	if ctx.Err() == nil {
		errs = append(errs, h.applyLAN(d), h.applyRoutes(link, d.Routes))
	}
	return errors.Join(append(errs, ctx.Err())...)
}

// withoutIPv6 leaves out what cannot be on a host without IPv6, and says so.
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

func (h *Host) applySettings(own netlink.Link, d Desired) error {
	var links []netlink.Link
	var errs []error
	if len(d.Forward) > 0 && (d.Forward4 || d.Forward6) {
		links = append(links, own)
		for _, name := range d.Forward {
			l, err := h.link(name)
			if err != nil {
				errs = append(errs, fmt.Errorf("forward: %w", err))
			} else if !slices.ContainsFunc(links, func(o netlink.Link) bool { return o.Attrs().Index == l.Attrs().Index }) {
				links = append(links, l)
			}
		}
	}
	w, err := h.wishes(links, d.Forward4 && len(links) > 0, d.Forward6 && len(links) > 0)
	if err == nil {
		w, err = h.withProxies(w, d.Proxy)
	}
	if err != nil {
		return errors.Join(append(errs, err)...)
	}
	for _, name := range d.ValidMark {
		if l, err := h.link(name); err == nil {
			w = append(w, wish{key: setting4(name, srcValidMark), value: "1", index: l.Attrs().Index})
		}
	}
	if d.NoGROList {
		more, err := h.withoutGROList()
		if err != nil {
			return errors.Join(append(errs, err)...)
		}
		w = append(w, more...)
	}
	return errors.Join(append(errs, h.reset(w), h.fulfil(w))...)
}

// keep makes next the journal, on disk first.
func (h *Host) keep(next *journal) error {
	if slices.Equal(next.settings, h.journal.settings) && slices.Equal(next.addresses, h.journal.addresses) &&
		slices.Equal(next.lan, h.journal.lan) {
		return nil
	}
	if err := h.save(next); err != nil {
		return err
	}
	h.journal = next
	return nil
}

// save stores a journal. With Config.AllowBadDisk a disk that takes no writes is no error, and the next Apply repeats the write.
func (h *Host) save(j *journal) error {
	err := h.store.save(j)
	tolerated := h.cfg.AllowBadDisk && isDiskFault(err)
	if tolerated && !h.unsaved {
		h.log.Warn("changes to the host are not journaled; a crash would leave them in place", "err", err)
	}
	h.unsaved = tolerated
	if tolerated {
		return nil
	}
	return err
}

// Close undoes everything that this Host did: routes and addresses are removed, settings restored in
// reverse order where they still have our value, then the journal goes. It waits for an Apply in
// progress. What could not be undone stays in the journal for the next Open. Further calls return the
// same.
func (h *Host) Close() error {
	h.end(func() error { return h.undo(h.cfg.Link) })
	return h.closeErr
}

// Detach is Close without undoing anything. The journal stays for an Open with Config.Keep.
func (h *Host) Detach() { h.end(func() error { return nil }) }

func (h *Host) end(undo func() error) {
	h.closeOnce.Do(func() {
		h.turn <- struct{}{}
		close(h.closed)
		if err := undo(); err != nil {
			h.closeErr = fmt.Errorf("host network: %w", err)
		}
		h.closeSockets()
		<-h.turn
	})
}

func (h *Host) closeSockets() {
	h.nl.Close()
	if h.cfg.Beside == nil {
		h.routes.close()
	}
}

// take waits for the turn to change or read the host.
func (h *Host) take(ctx context.Context) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	select {
	case h.turn <- struct{}{}:
	case <-h.closed:
		return ErrClosed
	case <-ctx.Done():
		return ctx.Err()
	}
	select {
	case <-h.closed:
		h.release()
		return ErrClosed
	default:
		return nil
	}
}

func (h *Host) release() { <-h.turn }

package hostnet

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// sysctls reads and writes kernel settings of the calling thread's namespace.
type sysctls struct {
	// withoutForce makes it behave like a kernel before 6.17, which has no
	// force_forwarding.
	withoutForce bool
}

func (s sysctls) path(k setting) string { return filepath.Join("/proc/sys", string(k)) }

func (s sysctls) read(k setting) (string, error) {
	if k.isFeature() {
		return readFeature(k)
	}
	if k.isProxy() {
		return readProxy(k)
	}
	b, err := os.ReadFile(s.path(k))
	if err != nil {
		return "", fmt.Errorf("read setting: %w", err)
	}
	return strings.TrimSpace(string(b)), nil
}

func (s sysctls) write(k setting, value string) error {
	if k.isFeature() {
		return writeFeature(k, value)
	}
	if k.isProxy() {
		return writeProxy(k, value)
	}
	f, err := os.OpenFile(s.path(k), os.O_WRONLY, 0)
	if err == nil {
		_, err = f.WriteString(value)
		err = errors.Join(err, f.Close())
	}
	if err != nil {
		return fmt.Errorf("set %s to %s: %w", k, value, err)
	}
	return nil
}

// writable reports whether settings can be changed from here. In most
// containers they cannot: /proc/sys is mounted read-only there.
func (s sysctls) writable(k setting) error {
	f, err := os.OpenFile(s.path(k), os.O_WRONLY, 0)
	if errors.Is(err, unix.EROFS) || errors.Is(err, fs.ErrPermission) {
		return err
	}
	if err == nil {
		_ = f.Close() // nothing was written
	}
	return nil
}

// is reports whether a setting exists and has the value.
func (s sysctls) is(k setting, value string) bool {
	v, err := s.read(k)
	return err == nil && v == value
}

// on reports whether forwarding is on by a setting: by any number but 0.
func (s sysctls) on(k setting) bool {
	v, err := s.read(k)
	return err == nil && v != "0"
}

// forces reports whether the kernel can forward IPv6 for single interfaces.
func (s sysctls) forces() bool {
	if s.withoutForce {
		return false
	}
	_, err := os.Stat(s.path(setting6("all", forceForwarding)))
	return err == nil
}

// links6 returns the names of the interfaces that have IPv6 settings, with
// "default", in a fixed order.
func (s sysctls) links6() ([]string, error) {
	dir, err := os.ReadDir("/proc/sys/net/ipv6/conf")
	if err != nil {
		return nil, fmt.Errorf("read settings: %w", err)
	}
	var names []string
	for _, e := range dir {
		if e.Name() != "all" {
			names = append(names, e.Name())
		}
	}
	return names, nil
}

// ipv6 reports whether IPv6 works on the overlay interface, or will once it
// exists.
func (s sysctls) ipv6(link string) bool {
	const leaf = "disable_ipv6"
	if !s.is(setting6("all", leaf), "0") {
		return false
	}
	v, err := s.read(setting6(link, leaf))
	if errors.Is(err, fs.ErrNotExist) {
		v, err = s.read(setting6("default", leaf))
	}
	return err == nil && v == "0"
}

// mark is what we write to switch forwarding on. The kernel takes every number but 0 for that
// (IN_DEV_FORWARD in include/linux/inetdevice.h, and net/ipv6/addrconf.c), and other programs write 1;
// net.ipv4.ip_forward and net.ipv6.conf.all.forwarding write it to every interface. So the value tells
// whose it is, also where another program enables what is already on.
var mark = strconv.Itoa(RouteProtocol)

// wishes returns the settings that forwarding needs, in the order in which they
// have to be written.
func (h *Host) wishes(links []netlink.Link, v4, v6 bool) ([]wish, error) {
	var w []wish
	if v6 {
		more, err := h.wishes6(links)
		if err != nil {
			return nil, err
		}
		w = append(w, more...)
	}
	if v4 {
		for _, l := range links {
			w = append(w, wish{key: setting4(l.Attrs().Name, forwarding), value: mark, index: l.Attrs().Index})
		}
	}
	return w, nil
}

func (h *Host) wishes6(links []netlink.Link) ([]wish, error) {
	all, err := h.sys.read(allForwarding6)
	if err != nil {
		return nil, err
	}
	byUs := all == mark && h.journal.find(allForwarding6) != nil
	switch {
	case all != "0" && !byUs:
		return nil, nil
	case h.sys.forces():
		var w []wish
		for _, l := range links {
			// Nothing but 0 and 1 is taken here.
			w = append(w, wish{key: setting6(l.Attrs().Name, forceForwarding), value: "1", index: l.Attrs().Index})
		}
		return w, nil
	}
	return h.wishesAll6(byUs)
}

// wishesAll6 is for kernels without force_forwarding. Every interface that
// listens to router advertisements goes on doing so as a router. Those that
// were routers before are in the journal, because switching all on and off
// changes them too. The default for interfaces to come keeps its accept_ra: each
// of them gets its own entry when Apply first sees it.
func (h *Host) wishesAll6(byUs bool) ([]wish, error) {
	names, err := h.sys.links6()
	if err != nil {
		return nil, err
	}
	indexes, err := h.indexes()
	if err != nil {
		return nil, err
	}
	w := h.wishesAcceptRA(names, indexes)
	for _, l := range names {
		k := setting6(l, forwarding)
		if k.ours() && (h.journal.find(k) != nil || !byUs && h.sys.on(k)) {
			w = append(w, wish{key: k, value: mark, index: indexes[l], keep: true})
		}
	}
	return append(w, wish{key: allForwarding6, value: mark}), nil
}

// wishesAcceptRA keeps the interfaces that accept router advertisements doing so while this host is a router.
func (h *Host) wishesAcceptRA(names []string, indexes map[string]int) []wish {
	var w []wish
	for _, l := range names {
		k := setting6(l, acceptRA)
		if k.ours() && l != "lo" && l != h.cfg.Link && (h.journal.find(k) != nil || h.sys.is(k, "1")) {
			w = append(w, wish{key: k, value: "2", index: indexes[l]})
		}
	}
	return w
}

// reset undoes the journalled settings that are not among the wishes.
func (h *Host) reset(wishes []wish) error {
	wanted := make(map[setting]bool, len(wishes))
	for _, w := range wishes {
		wanted[w.key] = true
	}
	next := h.journal.clone()
	next.settings = slices.DeleteFunc(next.settings, func(c change) bool { return !wanted[c.key] })
	stale := slices.DeleteFunc(slices.Clone(h.journal.settings), func(c change) bool { return wanted[c.key] })
	if len(stale) == 0 {
		return nil
	}
	left, err := h.restore(stale)
	next.settings = slices.Concat(left, next.settings)
	return errors.Join(err, h.keep(next))
}

// fulfil writes the settings that are not as wished. The journal is on disk
// before the first of them.
func (h *Host) fulfil(wishes []wish) error {
	var errs []error
	var todo []wish
	next := h.journal.clone()
	for _, w := range wishes {
		now, err := h.sys.read(w.key)
		switch {
		case err != nil:
			errs = append(errs, err)
			continue
		case !validValue(now):
			errs = append(errs, fmt.Errorf("setting %s has the unknown value %q", w.key, now))
			continue
		case w.keep:
		case now == w.value, w.value == mark && now != "0":
			continue
		default:
			todo = append(todo, w)
		}
		next.note(w, now)
	}
	if len(todo) > 0 {
		if err := h.sys.writable(todo[0].key); err != nil {
			return errors.Join(append(errs, &SettingsError{Settings: h.outside(todo), Err: err})...)
		}
	}
	if err := h.keep(next); err != nil {
		return errors.Join(append(errs, err)...)
	}
	for _, w := range todo {
		if err := h.sys.write(w.key, w.value); err != nil {
			errs = append(errs, err)
			break // later ones may rely on earlier ones
		}
		h.log.Info("setting changed", "setting", w.key, "value", w.value)
	}
	return errors.Join(errs...)
}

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

// sysctls reads and writes kernel settings of the calling thread's namespace, including the pseudo settings for
// interface features and proxy entries.
type sysctls struct {
	// withoutForce simulates a kernel before 6.17, which has no force_forwarding. Only tests set it.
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

// writable returns an error if this process may not write a setting. Most containers mount /proc/sys read-only.
// It ignores all other errors, which the write itself reports.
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

// on reports whether a setting exists and has any value but 0.
func (s sysctls) on(k setting) bool {
	v, err := s.read(k)
	return err == nil && v != "0"
}

// hasForceForwarding reports whether the kernel can forward IPv6 for single interfaces.
func (s sysctls) hasForceForwarding() bool {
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

// enabledByUs is the value that we write to switch forwarding on. The kernel takes every number but 0 for "on"
// (IN_DEV_FORWARD in include/linux/inetdevice.h, and net/ipv6/addrconf.c). Other programs write 1, and
// net.ipv4.ip_forward and net.ipv6.conf.all.forwarding copy their value to every interface. The value therefore shows
// who has enabled a setting last, even if the setting was already on.
var enabledByUs = strconv.Itoa(RouteProtocol)

// forwardingSettings returns the settings that enable forwarding on links for the selected families, in the order in
// which they have to be written.
func (h *Host) forwardingSettings(links []netlink.Link, v4, v6 bool) ([]wantedSetting, error) {
	var w []wantedSetting
	if v6 {
		more, err := h.forwardingSettings6(links)
		if err != nil {
			return nil, err
		}
		w = append(w, more...)
	}
	if v4 {
		for _, l := range links {
			w = append(w, wantedSetting{key: setting4(l.Attrs().Name, forwarding), value: enabledByUs, index: l.Attrs().Index})
		}
	}
	return w, nil
}

// forwardingSettings6 is the IPv6 part of forwardingSettings. It prefers force_forwarding to all.forwarding.
func (h *Host) forwardingSettings6(links []netlink.Link) ([]wantedSetting, error) {
	all, err := h.sys.read(allForwarding6)
	if err != nil {
		return nil, err
	}
	byUs := all == enabledByUs && h.journal.find(allForwarding6) != nil
	switch {
	case all != "0" && !byUs: // another program has enabled forwarding for all interfaces
		return nil, nil
	case h.sys.hasForceForwarding():
		var w []wantedSetting
		for _, l := range links {
			// force_forwarding accepts only 0 and 1, so enabledByUs cannot be used.
			w = append(w, wantedSetting{key: setting6(l.Attrs().Name, forceForwarding), value: "1", index: l.Attrs().Index})
		}
		return w, nil
	}
	return h.globalForwardingSettings6(byUs)
}

// globalForwardingSettings6 enables all.forwarding, for kernels without force_forwarding. byUs says that we have
// enabled it already.
//
// Every interface that accepts router advertisements gets accept_ra 2, so that it still accepts them as a router.
// The default for new interfaces keeps its accept_ra: each new interface gets its own entry when Apply first sees it.
// The interfaces that forwarded before are journalled, because switching all.forwarding on and off changes them too.
func (h *Host) globalForwardingSettings6(byUs bool) ([]wantedSetting, error) {
	names, err := h.sys.links6()
	if err != nil {
		return nil, err
	}
	indexes, err := h.indexes()
	if err != nil {
		return nil, err
	}
	w := h.acceptRASettings(names, indexes)
	for _, l := range names {
		k := setting6(l, forwarding)
		if !k.isManaged() {
			continue
		}
		// While all.forwarding is ours, every interface forwards, and only the journal shows which forwarded before.
		forwardedBefore := h.journal.find(k) != nil || (!byUs && h.sys.on(k))
		if forwardedBefore {
			w = append(w, wantedSetting{key: k, value: enabledByUs, index: indexes[l], journalOnly: true})
		}
	}
	return append(w, wantedSetting{key: allForwarding6, value: enabledByUs}), nil
}

// acceptRASettings returns accept_ra 2 for the interfaces that have accept_ra 1, or had it before our change.
// These interfaces then still accept router advertisements while this host forwards.
func (h *Host) acceptRASettings(names []string, indexes map[string]int) []wantedSetting {
	var w []wantedSetting
	for _, l := range names {
		k := setting6(l, acceptRA)
		if !k.isManaged() || l == "lo" || l == h.cfg.Link {
			continue
		}
		if h.journal.find(k) != nil || h.sys.is(k, "1") {
			w = append(w, wantedSetting{key: k, value: "2", index: indexes[l]})
		}
	}
	return w
}

// restoreUnwanted restores the journalled settings that are not in settings, and removes them from the journal.
func (h *Host) restoreUnwanted(settings []wantedSetting) error {
	wanted := make(map[setting]bool, len(settings))
	for _, w := range settings {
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
	return errors.Join(err, h.commitJournal(next))
}

// writeSettings writes the settings that do not have their wanted value. It saves the journal before the first write.
// If /proc/sys is not writable, it changes nothing and returns a *SettingsError.
func (h *Host) writeSettings(settings []wantedSetting) error {
	var errs []error
	var todo []wantedSetting
	next := h.journal.clone()
	for _, w := range settings {
		current, err := h.sys.read(w.key)
		switch {
		case err != nil:
			errs = append(errs, err)
			continue
		case !validValue(current):
			errs = append(errs, fmt.Errorf("setting %s has the unknown value %q", w.key, current))
			continue
		case w.journalOnly: // journalled below, but not written
		case current == w.value:
			continue
		case w.value == enabledByUs && current != "0": // another program has enabled the setting
			continue
		default:
			todo = append(todo, w)
		}
		next.record(w, current)
	}
	if len(todo) > 0 {
		if err := h.sys.writable(todo[0].key); err != nil {
			return errors.Join(append(errs, &SettingsError{Settings: h.sysctlsForOperator(todo), Err: err})...)
		}
	}
	if err := h.commitJournal(next); err != nil {
		return errors.Join(append(errs, err)...)
	}
	for _, w := range todo {
		if err := h.sys.write(w.key, w.value); err != nil {
			errs = append(errs, err)
			break // later settings may rely on this setting
		}
		h.log.Info("setting changed", "setting", w.key, "value", w.value)
	}
	return errors.Join(errs...)
}

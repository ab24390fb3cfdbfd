package hostnet

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strconv"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// enabledByUs is the value that we write to switch forwarding on. The kernel takes every number but 0 for "on"
// (IN_DEV_FORWARD in include/linux/inetdevice.h, and net/ipv6/addrconf.c). Other programs write 1, and
// net.ipv4.ip_forward and net.ipv6.conf.all.forwarding copy their value to every interface. The value therefore shows
// who has enabled a setting last, even if the setting was already on.
var enabledByUs = strconv.Itoa(RouteProtocol)

// Apply computes the complete list of the settings that it wants, restores the journalled settings that are not in the
// list, and writes the others. The list must therefore also have the settings that an earlier Apply has changed, although
// the kernel already shows the wanted value. The functions below recognise these settings by their journal entries.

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

// globalForwardingSettings6 returns the settings that enable all.forwarding, for kernels without force_forwarding.
// byUs says that we have enabled all.forwarding already. The result has three parts, in this order:
//  1. accept_ra 2 for every interface that accepts router advertisements, so that it still accepts them as a router.
//     The default for new interfaces keeps its accept_ra: each new interface gets its own entry when Apply first sees it.
//  2. A journal entry for each interface that forwarded before, because switching all.forwarding on and off overwrites
//     the setting of that interface.
//  3. all.forwarding itself.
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
		if !k.isManaged() { // the journal cannot hold the name of this interface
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
			return errors.Join(append(errs, &meshtypes.SettingsError{Settings: h.sysctlsForOperator(todo), Err: err})...)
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

// sysctlsForOperator returns the sysctls that the operator has to set outside of a container, in place of the settings
// in todo that this process cannot write. The overlay interface does not exist yet at that time, so its sysctls
// are named with "default", which new interfaces inherit.
func (h *Host) sysctlsForOperator(todo []wantedSetting) []string {
	var out []string
	add := func(k setting, value string) {
		if s := k.sysctlName() + "=" + value; !slices.Contains(out, s) {
			out = append(out, s)
		}
	}
	for _, w := range todo {
		const forward4 = setting("net/ipv4/ip_forward")
		link := w.key.link()
		if link == h.cfg.Link {
			link = "default"
		}
		switch {
		case w.key.isFeature(), w.key.isProxy(): // these are not in /proc/sys, so this process can set them
		case w.key == allProxyNDP:
			add(allProxyNDP, "1")
		case w.key.leaf() == srcValidMark:
			add(w.key.forLink(link), "1")
		case w.key.family() == "ipv6": // all.forwarding enables IPv6 forwarding on every kernel
			for _, l := range h.linksWithRARoutes() {
				add(setting6(l, acceptRA), "2") // otherwise the interface would lose its routes from router advertisements
			}
			add(allForwarding6, "1")
		case h.sys.on(forward4): // ip_forward is on, but forwarding is off for this interface
			add(w.key.forLink(link), "1")
		default: // switching ip_forward on enables IPv4 forwarding on every interface
			add(forward4, "1")
		}
	}
	return out
}

// linksWithRARoutes returns the interfaces that have routes from router advertisements, and that would ignore
// the advertisements with forwarding on, because their accept_ra is 1.
func (h *Host) linksWithRARoutes() []string {
	facts, err := h.facts()
	if err != nil {
		return nil // the caller is already reporting a more important error
	}
	var out []string
	for r := range facts.Routes.hops() {
		if r.Protocol == unix.RTPROT_RA && !slices.Contains(out, r.Interface) && h.sys.is(setting6(r.Interface, acceptRA), "1") {
			out = append(out, r.Interface)
		}
	}
	return out
}

// ForwardsForOthers reports whether another program has enabled forwarding on an interface, for the family of p.
func (h *Host) ForwardsForOthers(link string, p netip.Prefix) bool {
	if h.lock(context.Background()) != nil {
		return false
	}
	defer h.unlock()
	keys := []setting{setting4(link, forwarding)}
	if p.Addr().Is6() {
		keys = []setting{allForwarding6, setting6(link, forceForwarding)}
	}
	// A setting is another program's if it is on, and we have either not written it or written another value.
	return slices.ContainsFunc(keys, func(k setting) bool {
		ours := h.journal.find(k)
		return h.sys.on(k) && (ours == nil || !h.sys.is(k, ours.new))
	})
}

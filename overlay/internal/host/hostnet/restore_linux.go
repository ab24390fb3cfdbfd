package hostnet

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// currentPlace returns the boot ID and the network namespace of this process. A field that cannot be read stays zero.
func currentPlace() place {
	var p place
	if b, err := os.ReadFile("/proc/sys/kernel/random/boot_id"); err == nil {
		p.boot = strings.TrimSpace(string(b))
	}
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return p
	}
	defer func() { _ = unix.Close(fd) }()
	if cookie, err := unix.GetsockoptUint64(fd, unix.SOL_SOCKET, unix.SO_NETNS_COOKIE); err == nil { // since Linux 5.14
		p.netns = cookie
	}
	return p
}

// indexes returns the index of every interface by name.
func (h *Host) indexes() (map[string]int, error) {
	links, err := retry(h.nl.LinkList)
	if err != nil {
		return nil, fmt.Errorf("list interfaces: %w", err)
	}
	out := make(map[string]int, len(links))
	for _, l := range links {
		out[l.Attrs().Name] = l.Attrs().Index
	}
	return out, nil
}

// followRenames updates the journal to the current names of the interfaces, which it finds by index. It drops the changes
// to an interface that is gone, even if another interface has taken the name.
func (h *Host) followRenames() error {
	hasIndex := func(c change) bool { return c.index != 0 }
	if h.journal.index == 0 && !slices.ContainsFunc(h.journal.settings, hasIndex) {
		return nil
	}
	indexes, err := h.indexes()
	if err != nil {
		return err
	}
	names := make(map[int]string, len(indexes))
	for name, index := range indexes {
		names[index] = name
	}
	next := h.journal.clone()
	next.settings = slices.DeleteFunc(next.settings, func(c change) bool { return c.index != 0 && names[c.index] == "" })
	for i, c := range next.settings {
		if c.index != 0 {
			next.settings[i].key = c.key.forLink(names[c.index])
		}
	}
	if next.index != 0 && indexes[next.link] != next.index { // the journalled overlay interface is gone, with its addresses
		next.index = 0
		next.addresses = nil
	}
	return h.commitJournal(next)
}

// restore undoes changes in reverse order and returns those that could not be undone. It leaves a setting alone that
// another program has changed or needs. A setting whose interface is gone counts as restored.
func (h *Host) restore(changes []change) (left []change, err error) {
	var errs []error
	for _, c := range slices.Backward(changes) {
		var err error
		if c.key == allForwarding6 {
			err = h.restoreAll6(c, changes)
		} else {
			err = h.restoreOne(c)
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			errs = append(errs, err)
			left = append(left, c)
		}
	}
	slices.Reverse(left)
	return left, errors.Join(errs...)
}

// restoreOne writes the old value of a setting, unless another program may depend on the current value.
func (h *Host) restoreOne(c change) error {
	current, err := h.sys.read(c.key)
	if err != nil || current == c.old {
		return err
	}
	why, err := h.reasonToKeep(c, current)
	if err != nil {
		return err
	}
	if why != "" {
		h.log.Info("setting stays as it is", "setting", c.key.sysctlName(), "value", current, "err", why)
		return nil
	}
	return h.sys.write(c.key, c.old)
}

// reasonToKeep says why a setting must keep its current value. It returns "" if the setting may be restored.
func (h *Host) reasonToKeep(c change, current string) (why string, err error) {
	switch {
	case current != c.new:
		return "another process has changed it since", nil
	case c.key.isFeature(), c.key.isProxy(), c.key.leaf() == srcValidMark:
		return "", nil
	case current == enabledByUs:
		return "", nil // no other program writes that value
	case c.key.leaf() == acceptRA:
		// Without forwarding, accept_ra 2 and 1 mean the same (ipv6_accept_ra in include/net/ipv6.h).
		// With forwarding, 1 ignores router advertisements, and the host would lose its own uplink.
		k := setting6(c.key.link(), forwarding)
		before := h.journal.find(k)
		forwardedBefore := before != nil && before.old != "0"
		if h.sys.on(k) && !forwardedBefore {
			return "the interface still forwards, and would ignore router advertisements", nil
		}
		return "", nil
	case c.key.family() == "ipv6" && c.key.leaf() == forwarding:
		// This entry comes from a journal of version 1. IPv6 forwarding is on for all interfaces at once,
		// so nothing on this host shows which program needs it.
		return "other programs may depend on it", nil
	}
	// Another program may have written 1 over our 1, which leaves no trace in this setting. But that program also has to
	// forward the replies, so it will have enabled forwarding on another interface too.
	other, err := h.forwardsElsewhere(c.key)
	if err != nil || other == "" {
		return "", err
	}
	return "this host forwards for others too: " + other.sysctlName(), nil
}

// forwardsElsewhere looks for another interface on which another program has enabled the forwarding setting k.
// It returns the setting of that interface, or "" if there is none.
func (h *Host) forwardsElsewhere(k setting) (setting, error) {
	links, err := retry(h.nl.LinkList)
	if err != nil {
		return "", fmt.Errorf("list interfaces: %w", err)
	}
	overlays, err := h.overlays()
	if err != nil {
		return "", err
	}
	for _, l := range links {
		name := l.Attrs().Name
		other := k.forLink(name)
		isOverlay := name == h.cfg.Link || name == h.journal.link || overlays[l.Attrs().Index]
		if other == k || name == "lo" || isOverlay {
			continue
		}
		if h.journal.find(other) == nil && h.sys.on(other) {
			return other, nil
		}
	}
	return "", nil
}

// overlays returns the indexes of the overlay interfaces of all gateways on this host, which it recognises by their
// routes without a next hop. Each gateway manages the forwarding of its own overlay interface.
func (h *Host) overlays() (map[int]bool, error) {
	routes, err := h.gatewayRoutes()
	if err != nil {
		return nil, err
	}
	out := make(map[int]bool)
	for _, r := range routes {
		if r.Gw == nil {
			out[r.LinkIndex] = true
		}
	}
	return out, nil
}

// restoreAll6 restores net.ipv6.conf.all.forwarding, whose change is all. Switching that setting off makes the kernel
// switch forwarding off on every interface. restoreAll6 therefore enables it again on the interfaces that forwarded
// before our change, and on those for which another program has enabled it since.
func (h *Host) restoreAll6(all change, changes []change) error {
	names, err := h.sys.links6()
	if err != nil {
		return err
	}
	reenable := make(map[setting]string) // the values that the interfaces should have afterwards
	for _, l := range names {
		k := setting6(l, forwarding)
		if current, err := h.sys.read(k); err == nil && current != enabledByUs && current != "0" {
			reenable[k] = current
		}
	}
	for _, c := range changes {
		isInterfaceForwarding := c.key.family() == "ipv6" && c.key.leaf() == forwarding && c.key != allForwarding6
		if isInterfaceForwarding && h.sys.is(c.key, enabledByUs) {
			reenable[c.key] = c.old
		}
	}
	if err := h.restoreOne(all); err != nil {
		return err
	}
	if h.sys.on(allForwarding6) { // the setting has stayed on, so no interface has stopped forwarding
		return nil
	}
	var errs []error
	for k, v := range reenable {
		if v != "0" && !h.sys.is(k, v) {
			errs = append(errs, h.sys.write(k, v))
		}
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
		case w.key.family() == "ipv6":
			for _, l := range h.linksWithRARoutes() {
				add(setting6(l, acceptRA), "2") // otherwise the interface would lose its routes from router advertisements
			}
			add(allForwarding6, "1")
		case h.sys.on(forward4): // ip_forward is on, but forwarding is off for this interface
			add(w.key.forLink(link), "1")
		default:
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

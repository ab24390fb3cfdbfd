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

// here says where this process changes settings. What cannot be found out stays
// unknown.
func here() place {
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

// follow updates the journal to the current names of interfaces. Changes on an interface that is gone
// are dropped, even if another interface has its name now.
func (h *Host) follow() error {
	if !slices.ContainsFunc(h.journal.settings, func(c change) bool { return c.index != 0 }) && h.journal.index == 0 {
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
			next.settings[i].key = c.key.of(names[c.index])
		}
	}
	if next.index != 0 && indexes[next.link] != next.index {
		next.index, next.addresses = 0, nil
	}
	return h.keep(next)
}

// restore undoes changes in reverse order and returns those that could not be undone. A setting that
// another program changed or needs is left alone; one whose interface is gone is gone as well.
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

func (h *Host) restoreOne(c change) error {
	now, err := h.sys.read(c.key)
	if err != nil || now == c.old {
		return err
	}
	if why, err := h.othersNeed(c, now); err != nil || why != "" {
		if err == nil {
			h.log.Info("setting stays as it is", "setting", c.key.typed(), "value", now, "err", why)
		}
		return err
	}
	return h.sys.write(c.key, c.old)
}

// othersNeed says why a setting must not be restored; empty if no other program can depend on it.
func (h *Host) othersNeed(c change, now string) (why string, err error) {
	switch {
	case now != c.new:
		return "another process has changed it since", nil
	case c.key.isFeature(), c.key.isProxy(), c.key.leaf() == srcValidMark:
		return "", nil
	case now == mark:
		return "", nil // no other program writes that value
	case c.key.leaf() == acceptRA:
		// Without forwarding, 2 and 1 mean the same (ipv6_accept_ra in
		// include/net/ipv6.h); with it, 1 takes the host's own uplink away.
		k := setting6(c.key.link(), forwarding)
		if before := h.journal.find(k); h.sys.on(k) && (before == nil || before.old == "0") {
			return "the interface still forwards, and would ignore router advertisements", nil
		}
		return "", nil
	case c.key.family() == "ipv6" && c.key.leaf() == forwarding:
		// Of a journal of version 1. It is on for all interfaces at once, so nothing on this host
		// tells which program needs it.
		return "other programs may depend on it", nil
	}
	// Another program may have written 1 over our 1. But a packet that comes in here has a reply,
	// which comes in elsewhere.
	other, err := h.forwardsElsewhere(c.key)
	if err != nil || other == "" {
		return "", err
	}
	return "this host forwards for others too: " + other.typed(), nil
}

// forwardsElsewhere returns a setting of the same kind that is on for another
// interface, and not by us; empty if there is none.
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
		other := k.of(l.Attrs().Name)
		ours := l.Attrs().Name == h.cfg.Link || l.Attrs().Name == h.journal.link || overlays[l.Attrs().Index]
		if other != k && l.Attrs().Name != "lo" && !ours && h.journal.find(other) == nil && h.sys.on(other) {
			return other, nil
		}
	}
	return "", nil
}

// overlays are the interfaces of all gateways on this host, by index. Each of
// them sees to its forwarding itself.
func (h *Host) overlays() (map[int]bool, error) {
	routes, err := h.marked()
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

// restoreAll6 switches IPv6 forwarding off. The kernel does the same for every interface then; where
// it was on before us, or another program switched it on since, it goes on again.
func (h *Host) restoreAll6(all change, changes []change) error {
	names, err := h.sys.links6()
	if err != nil {
		return err
	}
	again := make(map[setting]string)
	for _, l := range names {
		k := setting6(l, forwarding)
		if now, err := h.sys.read(k); err == nil && now != mark && now != "0" {
			again[k] = now
		}
	}
	for _, c := range changes {
		if c.key.family() == "ipv6" && c.key.leaf() == forwarding && c.key != allForwarding6 && h.sys.is(c.key, mark) {
			again[c.key] = c.old
		}
	}
	if err := h.restoreOne(all); err != nil || h.sys.on(allForwarding6) {
		return err
	}
	var errs []error
	for k, v := range again {
		if v != "0" && !h.sys.is(k, v) {
			errs = append(errs, h.sys.write(k, v))
		}
	}
	return errors.Join(errs...)
}

// outside returns what has to be set outside of a container, so that it does what the given wishes
// cannot do inside. The overlay interface is not there yet when the operator does so: it gets what new
// interfaces get.
func (h *Host) outside(todo []wish) []string {
	var out []string
	add := func(k setting, value string) {
		if s := k.typed() + "=" + value; !slices.Contains(out, s) {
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
		case w.key.isFeature(), w.key.isProxy(): // can be set from here
		case w.key == allProxyNDP:
			add(allProxyNDP, "1")
		case w.key.family() == "ipv6":
			for _, l := range h.advertised() {
				add(setting6(l, acceptRA), "2") // or it would lose that route
			}
			add(allForwarding6, "1")
		case h.sys.on(forward4): // but not for this interface
			add(w.key.of(link), "1")
		default:
			add(forward4, "1")
		}
	}
	return out
}

// advertised returns the interfaces whose routes come from router
// advertisements and would not if they forwarded.
func (h *Host) advertised() []string {
	facts, err := h.facts()
	if err != nil {
		return nil // the error that counts is another one
	}
	var out []string
	for r := range facts.Routes.hops() {
		if r.Protocol == unix.RTPROT_RA && !slices.Contains(out, r.Interface) && h.sys.is(setting6(r.Interface, acceptRA), "1") {
			out = append(out, r.Interface)
		}
	}
	return out
}

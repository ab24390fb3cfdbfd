package hostnet

import (
	"errors"
	"fmt"
	"io/fs"
	"slices"
)

// Restoring a setting must not break another program that has come to depend on it. For example, a container engine may
// start after the gateway, find forwarding already on, and still need forwarding when the gateway stops.
// A journalled setting therefore gets its old value back only if it still has the value that we wrote, and if nothing
// shows that another program needs that value.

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
//
// A setting that another program has changed always stays. A setting that still has our value is restored, with two exceptions:
//   - accept_ra stays 2 while the interface needs that value to accept router advertisements.
//   - Forwarding that we have enabled with 1, and not with enabledByUs, stays on if another program may need it.
func (h *Host) reasonToKeep(c change, current string) (why string, err error) {
	switch {
	case current != c.new:
		return "another process has changed it since", nil
	case c.key.isFeature(), c.key.isProxy(), c.key.leaf() == srcValidMark:
		return "", nil // neither exception concerns these settings
	case current == enabledByUs:
		return "", nil // no other program writes that value, so none has enabled the setting after us
	case c.key.leaf() == acceptRA:
		return h.reasonToKeepAcceptRA(c.key.link()), nil
	}
	return h.reasonToKeepForwarding(c.key)
}

// reasonToKeepAcceptRA says why accept_ra of an interface must stay 2 and not go back to 1, or returns "".
//
// Without forwarding, 2 and 1 mean the same (ipv6_accept_ra in include/net/ipv6.h). With forwarding, 1 ignores router
// advertisements, and the host would lose its own uplink. An interface that forwarded before our change ignored the
// advertisements then too, so it gets its 1 back.
func (h *Host) reasonToKeepAcceptRA(link string) string {
	linkForwarding := setting6(link, forwarding)
	entry := h.journal.find(linkForwarding)
	forwardedBefore := entry != nil && entry.old != "0"
	if h.sys.on(linkForwarding) && !forwardedBefore {
		return "the interface still forwards, and would ignore router advertisements"
	}
	return ""
}

// reasonToKeepForwarding says why a forwarding setting that we have set to 1 must stay on, or returns "".
// Such a setting is force_forwarding, which accepts only 0 and 1, or comes from the journal of an older release.
func (h *Host) reasonToKeepForwarding(k setting) (why string, err error) {
	if k.family() == "ipv6" && k.leaf() == forwarding {
		// This entry comes from a journal of version 1. IPv6 forwarding is on for all interfaces at once,
		// so nothing on this host shows which program needs it.
		return "other programs may depend on it", nil
	}
	// Another program may have written 1 over our 1, which leaves no trace in this setting. But that program also has to
	// forward the replies, so it will have enabled forwarding on another interface too.
	other, err := h.forwardsElsewhere(k)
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
		if h.journal.find(other) == nil && h.sys.on(other) { // the setting is on, and we have not enabled it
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

// restoreAll6 restores net.ipv6.conf.all.forwarding. global is the journal entry of that setting, and changes are all
// entries that are being restored.
//
// When all.forwarding is switched off, the kernel switches forwarding off on every interface, also where it has to stay on.
// restoreAll6 therefore notes these interfaces first, then restores all.forwarding, and then switches them on again.
func (h *Host) restoreAll6(global change, changes []change) error {
	reenable, err := h.forwardingToPreserve6(changes)
	if err != nil {
		return err
	}
	if err := h.restoreOne(global); err != nil {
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

// forwardingToPreserve6 returns the values that the IPv6 forwarding settings of single interfaces should have once
// all.forwarding is off. An interface that is missing from the result, or that has "0", should not forward.
func (h *Host) forwardingToPreserve6(changes []change) (map[setting]string, error) {
	names, err := h.sys.links6()
	if err != nil {
		return nil, err
	}
	values := make(map[setting]string)
	// Our write to all.forwarding has copied enabledByUs to every interface. Any other value but 0 shows that another
	// program has enabled forwarding on that interface since, so the interface keeps that value.
	for _, l := range names {
		k := setting6(l, forwarding)
		if current, err := h.sys.read(k); err == nil && current != enabledByUs && current != "0" {
			values[k] = current
		}
	}
	// A journalled interface that still has enabledByUs gets back the value that it had before our write.
	for _, c := range changes {
		isInterfaceForwarding := c.key.family() == "ipv6" && c.key.leaf() == forwarding && c.key != allForwarding6
		if isInterfaceForwarding && h.sys.is(c.key, enabledByUs) {
			values[c.key] = c.old
		}
	}
	return values, nil
}

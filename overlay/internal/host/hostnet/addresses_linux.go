package hostnet

import (
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// applyAddresses adds the missing addresses to the overlay interface, and removes the unwanted addresses that the
// journal lists. Each address is journalled before it is added.
func (h *Host) applyAddresses(l netlink.Link, wanted []netip.Prefix) error {
	have, err := h.addressesOf(l)
	if err != nil {
		return err
	}
	var errs []error
	next := h.journal.clone()
	stale := slices.DeleteFunc(slices.Clone(next.addresses), func(p netip.Prefix) bool { return slices.Contains(wanted, p) })
	notRemoved, err := h.removeAddresses(h.cfg.Link, stale)
	errs = append(errs, err)
	// An address leaves the journal only once the kernel has removed it.
	next.addresses = slices.DeleteFunc(next.addresses, func(p netip.Prefix) bool {
		return slices.Contains(stale, p) && !slices.Contains(notRemoved, p)
	})
	missing := slices.DeleteFunc(slices.Clone(wanted), func(p netip.Prefix) bool { return slices.Contains(have, p) })
	for _, p := range missing {
		if !slices.Contains(next.addresses, p) {
			next.addresses = append(next.addresses, p)
		}
	}
	if err := h.commitJournal(next); err != nil {
		return errors.Join(append(errs, err)...)
	}
	for _, p := range missing {
		// The address is computed to be unique: duplicate detection would
		// only delay it.
		a := &netlink.Addr{IPNet: ipNetHost(p)}
		if p.Addr().Is6() {
			a.Flags = unix.IFA_F_NODAD
		}
		if err := h.nl.AddrAdd(l, a); err != nil && !errors.Is(err, fs.ErrExist) {
			errs = append(errs, fmt.Errorf("add address %v to %s: %w", p, h.cfg.Link, err))
		}
	}
	return errors.Join(errs...)
}

func (h *Host) addressesOf(l netlink.Link) ([]netip.Prefix, error) {
	addrs, err := retry(func() ([]netlink.Addr, error) { return h.nl.AddrList(l, netlink.FAMILY_ALL) })
	if err != nil {
		return nil, fmt.Errorf("list addresses of %s: %w", l.Attrs().Name, err)
	}
	var found []netip.Prefix
	for _, a := range addrs {
		found = append(found, prefixOf(a.IPNet, netlink.FAMILY_ALL))
	}
	return found, nil
}

// removeAddresses removes addresses from the named interface in reverse order
// and returns those that could not be removed. A missing address counts as removed.
func (h *Host) removeAddresses(name string, addresses []netip.Prefix) (left []netip.Prefix, err error) {
	if len(addresses) == 0 {
		return nil, nil
	}
	l, err := h.link(name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return addresses, err
	}
	var errs []error
	for _, p := range slices.Backward(addresses) {
		err := h.nl.AddrDel(l, &netlink.Addr{IPNet: ipNetHost(p)})
		if err != nil && !errors.Is(err, unix.EADDRNOTAVAIL) {
			errs = append(errs, fmt.Errorf("remove address %v from %s: %w", p, name, err))
			left = append(left, p)
		}
	}
	slices.Reverse(left)
	return left, errors.Join(errs...)
}

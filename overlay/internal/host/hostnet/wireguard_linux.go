package hostnet

import (
	"errors"
	"fmt"
	"io/fs"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// wireGuardGroup marks the interfaces that we create (IFLA_GROUP). The group is part of the request that creates the
// interface, so the interface has the mark even if this process is killed before it sets the alias.
const wireGuardGroup = RouteProtocol

// wireGuardAlias names the gateway that an interface belongs to.
func wireGuardAlias(gateway string) string { return "planetmesh " + gateway }

// AddWireGuard creates a kernel WireGuard interface without peers, and brings it up. If an earlier run of the same
// gateway has left the interface behind, AddWireGuard reuses it and returns found.
// Errors match errors.ErrUnsupported if the kernel has no WireGuard, os.ErrPermission without CAP_NET_ADMIN, and
// os.ErrExist if another program has an interface of that name.
func AddWireGuard(name, gateway string, mtu int) (found bool, err error) {
	if !validLinkName(name) {
		return false, fmt.Errorf("%q is not an interface name", name)
	}
	have, err := ownWireGuard(name, gateway)
	if err == nil {
		return true, bringUpWireGuard(have)
	}
	if !errors.Is(err, fs.ErrNotExist) {
		return false, err
	}
	attributes := netlink.NewLinkAttrs()
	attributes.Name = name
	attributes.MTU = mtu
	attributes.Group = wireGuardGroup
	switch err := netlink.LinkAdd(&netlink.Wireguard{LinkAttrs: attributes}); {
	case errors.Is(err, unix.EOPNOTSUPP): // no such kind of link (rtnl_newlink in net/core/rtnetlink.c)
		return false, fmt.Errorf("the kernel has no WireGuard (module wireguard): %w", errors.ErrUnsupported)
	case err != nil:
		return false, fmt.Errorf("create: %w", err)
	}
	if have, err = ownWireGuard(name, gateway); err != nil {
		return false, err
	}
	if err := errors.Join(netlink.LinkSetAlias(have, wireGuardAlias(gateway)), bringUpWireGuard(have)); err != nil {
		return false, errors.Join(err, netlink.LinkDel(have))
	}
	return false, nil
}

// bringUpWireGuard brings the interface up, which opens its UDP port. As a side effect, the kernel disables
// send_redirects for all interfaces (wg_open in drivers/net/wireguard/device.c). That setting belongs to the operator,
// so the function restores it at once.
func bringUpWireGuard(l netlink.Link) error {
	const redirects = setting("net/ipv4/conf/all/send_redirects")
	var sys sysctls
	before, err := sys.read(redirects)
	if err != nil {
		return err
	}
	if err := netlink.LinkSetUp(l); err != nil {
		return fmt.Errorf("bring %s up: %w", l.Attrs().Name, err)
	}
	if !sys.is(redirects, before) {
		_ = sys.write(redirects, before) // fails in containers, where the host decides
	}
	return nil
}

// RemoveWireGuard deletes the interface that AddWireGuard created for this gateway. It does nothing if the interface
// is missing or belongs to another program.
func RemoveWireGuard(name, gateway string) error {
	l, err := ownWireGuard(name, gateway)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrExist) {
		return nil
	}
	if err == nil {
		err = netlink.LinkDel(l)
	}
	if err != nil && !errors.Is(err, unix.ENODEV) {
		return fmt.Errorf("remove interface %s: %w", name, err)
	}
	return nil
}

// ownWireGuard returns the WireGuard interface of this gateway. The error matches fs.ErrNotExist if no interface has the
// name, and fs.ErrExist if the interface belongs to another program or gateway.
func ownWireGuard(name, gateway string) (netlink.Link, error) {
	l, err := netlink.LinkByName(name)
	if _, ok := errors.AsType[netlink.LinkNotFoundError](err); ok {
		return nil, fs.ErrNotExist
	}
	if err != nil {
		return nil, err
	}
	a := l.Attrs()
	ofOtherGateway := a.Alias != "" && a.Alias != wireGuardAlias(gateway) // the alias is empty if a run was killed before it set it
	if l.Type() != "wireguard" || a.Group != wireGuardGroup || ofOtherGateway {
		return nil, fmt.Errorf("%w: an interface of that name exists, of kind %s; remove it or choose another name", fs.ErrExist, l.Type())
	}
	return l, nil
}

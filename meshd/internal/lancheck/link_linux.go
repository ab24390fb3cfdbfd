package lancheck

import "github.com/vishvananda/netlink"

// linkKind returns the kind of an interface, as ip -d link names it, or "".
func linkKind(index int) string {
	link, err := netlink.LinkByIndex(index)
	if err != nil {
		return ""
	}
	return link.Type()
}

// isPort reports whether an interface is a port of a bridge or a bond.
func isPort(index int) bool {
	link, err := netlink.LinkByIndex(index)
	return err == nil && link.Attrs().MasterIndex != 0
}

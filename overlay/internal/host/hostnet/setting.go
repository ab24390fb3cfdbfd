package hostnet

import (
	"net/netip"
	"strconv"
	"strings"
)

// setting is the path of a kernel setting below /proc/sys, in the form net/FAMILY/conf/LINK/LEAF.
// Interface features and proxy entries are not in /proc/sys. They have pseudo paths with the families "ethtool" and "proxy",
// so that the same code can journal and restore them.
type setting string

const (
	forwarding      = "forwarding"
	forceForwarding = "force_forwarding"
	acceptRA        = "accept_ra"
	srcValidMark    = "src_valid_mark"
	groList         = "rx-gro-list" // netdev_features_strings in net/ethtool/common.c

	allForwarding6 = setting("net/ipv6/conf/all/forwarding")
	allProxyNDP    = setting("net/ipv6/conf/all/proxy_ndp")
)

// setting4 and setting6 return an IPv4 or IPv6 sysctl of an interface.
func setting4(link, leaf string) setting { return setting("net/ipv4/conf/" + link + "/" + leaf) }
func setting6(link, leaf string) setting { return setting("net/ipv6/conf/" + link + "/" + leaf) }

// ethtool is the family of the features of interfaces.
const ethtool = "ethtool"

func feature(link, name string) setting {
	return setting("net/" + ethtool + "/conf/" + link + "/" + name)
}

func (s setting) isFeature() bool { return strings.HasPrefix(string(s), "net/"+ethtool+"/") }

// proxyFamily is the family of proxy ARP and NDP entries. The leaf is the address, and the value 1 if the entry exists.
const proxyFamily = "proxy"

func proxyEntry(p Proxy) setting {
	return setting("net/" + proxyFamily + "/conf/" + p.Link + "/" + p.Addr.String())
}

func (s setting) isProxy() bool { return strings.HasPrefix(string(s), "net/"+proxyFamily+"/") }

// String returns the path. See sysctlName for the form that sysctl(8) takes.
func (s setting) String() string { return string(s) }

// family and leaf are the second and the last part of the path, such as "ipv6" and "accept_ra".
func (s setting) family() string { return strings.Split(string(s), "/")[1] }
func (s setting) leaf() string   { return string(s[strings.LastIndexByte(string(s), '/')+1:]) }

// link returns the part of the path that names the interface. It may also be "all" or "default".
func (s setting) link() string { return strings.Split(string(s), "/")[3] }

// forLink returns the same setting of another interface.
func (s setting) forLink(link string) setting {
	return setting("net/" + s.family() + "/conf/" + link + "/" + s.leaf())
}

// sysctlName returns the name for sysctl(8), which separates the parts with dots, and wants a slash for
// each dot in the name of an interface.
func (s setting) sysctlName() string {
	return strings.NewReplacer("/", ".", ".", "/").Replace(string(s))
}

// isManaged reports whether s is a setting that this package may change. It is the allowlist for the entries of a journal.
func (s setting) isManaged() bool {
	parts := strings.Split(string(s), "/")
	if len(parts) != 5 || parts[0] != "net" || parts[2] != "conf" {
		return false
	}
	family, link, leaf := parts[1], parts[3], parts[4]
	switch {
	case family == "ipv4":
		return (leaf == forwarding || leaf == srcValidMark) && validLinkName(link)
	case family == ethtool:
		return leaf == groList && validLinkName(link)
	case family == proxyFamily:
		addr, err := netip.ParseAddr(leaf)
		return err == nil && addr.Zone() == "" && !addr.Is4In6() && addr.IsGlobalUnicast() && validLinkName(link)
	case family != "ipv6":
		return false
	case s == allForwarding6, s == allProxyNDP:
		return true
	case leaf == forwarding && link == "default": // a write to all.forwarding changes this setting too
		return true
	}
	return (leaf == forwarding || leaf == forceForwarding || leaf == acceptRA) && validLinkName(link)
}

// validValue accepts whole numbers as the kernel prints them; settings of ours
// are not longer than an int32.
func validValue(v string) bool {
	n, err := strconv.ParseInt(v, 10, 32)
	return err == nil && strconv.FormatInt(n, 10) == v
}

// wantedSetting is a kernel setting with the value that Apply wants for it.
type wantedSetting struct {
	key   setting
	value string
	index int // the interface index; 0 if the setting is global
	// journalOnly says that the setting is journalled but not written. The kernel changes it as a side effect
	// when another setting is written, and again when that setting is restored.
	journalOnly bool
}

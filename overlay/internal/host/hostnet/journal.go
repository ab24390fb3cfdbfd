package hostnet

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
)

// journal lists the changes that have to be undone. Its file is text, with one change on each line:
//
//	planetmesh host journal 2
//	place 7c8f4f36-3f0a-4e0b-8f5e-0f7a0c7f5b0a 1
//	link pm0 9
//	address fd5e:1::1/128
//	route 10.128.1.0/24 192.168.10.101 lan0
//	set net/ipv6/conf/wan0/accept_ra 1 2 3
//	set net/ipv4/conf/lan0/forwarding 0 109 2
//	sum <SHA-256 of all lines before, hexadecimal>
//
// The last number of a link or set line is the interface index, because the kernel reuses names but not indexes.
// Version 1 has neither indexes nor a place line. This package reads version 1, but never writes it.
//
// Every file has exactly one encoding, and one that differs from the encoding
// of its own content is refused. Only settings that this package changes are
// accepted, because undoing a journal writes to /proc/sys as root.
type journal struct {
	place     place
	link      string
	index     int            // the interface index of link; 0 if unknown
	addresses []netip.Prefix // the addresses that were added to link, in that order
	lan       []lanRoute     // the routes that were added, in that order
	settings  []change       // in the order of writing
}

// change records one setting, with the value that it had and the value that we gave it.
// The two values may be equal: the setting was already right, but restoring another setting would change it.
type change struct {
	key      setting
	old, new string
	index    int // the interface index; 0 if the setting is global or the index is unknown
}

// place identifies where changes were made: one boot of the kernel, and one network namespace.
// The changes exist in no other place.
type place struct {
	boot  string // the kernel's random boot ID; empty if unknown
	netns uint64 // the cookie of the namespace; 0 if unknown
}

// differsFrom reports whether two places certainly differ. An unknown boot ID or namespace proves no difference.
func (p place) differsFrom(other place) bool {
	otherBoot := p.boot != "" && other.boot != "" && p.boot != other.boot
	otherNamespace := p.netns != 0 && other.netns != 0 && p.netns != other.netns
	return otherBoot || otherNamespace
}

// lanRoute is a route through a host of a LAN and the interface of that LAN.
type lanRoute struct {
	prefix netip.Prefix
	via    netip.Addr
	link   string
}

const (
	journalHeader  = "planetmesh host journal 2"
	journalHeader1 = "planetmesh host journal 1"
	// journalLimit bounds the file: a host with 10,000 interfaces needs two
	// lines of less than 64 bytes for each.
	journalLimit = 4 << 20
)

// empty reports whether there is nothing to undo.
func (j *journal) empty() bool { return len(j.addresses)+len(j.lan)+len(j.settings) == 0 }

// find returns the entry of a setting, nil if there is none. It is valid until
// the journal changes.
func (j *journal) find(key setting) *change {
	for i := range j.settings {
		if j.settings[i].key == key {
			return &j.settings[i]
		}
	}
	return nil
}

// record adds a setting to the journal, with current as the value to restore. If the journal has the setting already,
// it keeps the value from before our first write. The accept_ra settings go to the front, so that they are restored last.
func (j *journal) record(w wantedSetting, current string) {
	if c := j.find(w.key); c != nil {
		c.new = w.value
		return
	}
	c := change{key: w.key, old: current, new: w.value, index: w.index}
	if strings.HasSuffix(string(w.key), "/"+acceptRA) {
		firstOther := slices.IndexFunc(j.settings, func(c change) bool { return !strings.HasSuffix(string(c.key), "/"+acceptRA) })
		if firstOther >= 0 {
			j.settings = slices.Insert(j.settings, firstOther, c)
			return
		}
	}
	j.settings = append(j.settings, c)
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

// clone returns a copy that shares nothing.
func (j *journal) clone() *journal {
	return &journal{
		place: j.place, link: j.link, index: j.index,
		addresses: slices.Clone(j.addresses), lan: slices.Clone(j.lan), settings: slices.Clone(j.settings),
	}
}

// encode returns the canonical encoding of j.
func (j *journal) encode() []byte { return j.encodeAs(journalHeader) }

// encodeAs returns the canonical encoding of j in the format version that header names.
func (j *journal) encodeAs(header string) []byte {
	var b bytes.Buffer
	isVersion1 := header == journalHeader1
	if isVersion1 {
		fmt.Fprintf(&b, "%s\nlink %s\n", header, j.link)
	} else {
		fmt.Fprintf(&b, "%s\nplace %s %d\nlink %s %d\n", header, cmp.Or(j.place.boot, "-"), j.place.netns, j.link, j.index)
	}
	for _, a := range j.addresses {
		fmt.Fprintf(&b, "address %s\n", a)
	}
	for _, r := range j.lan {
		fmt.Fprintf(&b, "route %s %s %s\n", r.prefix, r.via, r.link)
	}
	for _, c := range j.settings {
		fmt.Fprintf(&b, "set %s %s %s", c.key, c.old, c.new)
		if !isVersion1 {
			fmt.Fprintf(&b, " %d", c.index)
		}
		b.WriteByte('\n')
	}
	sum := sha256.Sum256(b.Bytes())
	fmt.Fprintf(&b, "sum %s\n", hex.EncodeToString(sum[:]))
	return b.Bytes()
}

// decodeJournal is the inverse of encode.
func decodeJournal(data []byte) (*journal, error) {
	if len(data) > journalLimit {
		return nil, fmt.Errorf("longer than %d bytes", journalLimit)
	}
	text, ok := strings.CutSuffix(string(data), "\n")
	if !ok {
		return nil, errors.New("last line is cut off")
	}
	lines := strings.Split(text, "\n")
	header := lines[0]
	knownVersion := header == journalHeader || header == journalHeader1
	if !knownVersion || len(lines) < 2 {
		return nil, errors.New("first line is unknown or the only one")
	}
	j := &journal{}
	// The loop skips the header and the checksum. The comparison with the canonical encoding verifies the checksum.
	for n, line := range lines[1 : len(lines)-1] {
		if header == journalHeader1 {
			line = fromVersion1(line)
		}
		if err := j.decodeLine(line); err != nil {
			return nil, fmt.Errorf("line %d: %w", n+2, err)
		}
	}
	if !validLinkName(j.link) {
		return nil, errors.New("no link named")
	}
	if !bytes.Equal(j.encodeAs(header), data) {
		return nil, errors.New("checksum or order of lines is wrong")
	}
	return j, nil
}

// fromVersion1 converts a line of version 1 to version 2, by appending the interface index 0 (unknown) where needed.
func fromVersion1(line string) string {
	if strings.HasPrefix(line, "link ") || strings.HasPrefix(line, "set ") {
		return line + " 0"
	}
	return line
}

// decodeLine adds the content of one line to j. A second place or link line is an error.
func (j *journal) decodeLine(line string) error {
	fields := strings.Split(line, " ")
	index, indexErr := strconv.Atoi(fields[len(fields)-1]) // only link and set lines end with an index
	hasIndex := indexErr == nil && index >= 0
	switch {
	case fields[0] == "place" && len(fields) == 3 && j.place == (place{}):
		netns, err := strconv.ParseUint(fields[2], 10, 64)
		if err != nil {
			return errors.New("not a network namespace")
		}
		j.place = place{boot: fields[1], netns: netns}
		if fields[1] == "-" {
			j.place.boot = ""
		}
	case fields[0] == "link" && len(fields) == 3 && j.link == "" && validLinkName(fields[1]) && hasIndex:
		j.link, j.index = fields[1], index
	case fields[0] == "address" && len(fields) == 2:
		p, err := netip.ParsePrefix(fields[1])
		if err != nil {
			return errors.New("not an address")
		}
		j.addresses = append(j.addresses, p)
	case fields[0] == "route" && len(fields) == 4:
		r, err := decodeLANRoute(fields[1:])
		if err != nil {
			return err
		}
		j.lan = append(j.lan, r)
	case fields[0] == "set" && len(fields) == 5:
		c := change{key: setting(fields[1]), old: fields[2], new: fields[3], index: index}
		if !c.key.isManaged() || !validValue(c.old) || !validValue(c.new) || !hasIndex {
			return errors.New("not a setting of ours")
		}
		j.settings = append(j.settings, c)
	default:
		return errors.New("unknown")
	}
	return nil
}

func decodeLANRoute(fields []string) (lanRoute, error) {
	prefix, err1 := netip.ParsePrefix(fields[0])
	via, err2 := netip.ParseAddr(fields[1])
	r := lanRoute{prefix, via, fields[2]}
	if err1 != nil || err2 != nil || !validLinkName(r.link) {
		return r, errors.New("not a route")
	}
	return r, LANRoute{Prefix: prefix, Via: via}.Validate()
}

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

// family and leaf are the second and the last part of the path.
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

// isManaged reports whether s is a setting that this package may change.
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
	case leaf == forwarding && link == "default":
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

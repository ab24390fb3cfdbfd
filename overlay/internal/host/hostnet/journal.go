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

// journal is what has to be undone. Its file is text, one fact a line:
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
// The last number of a link or setting is the index of its interface: names are
// given to other interfaces, indexes are not. Version 1 has neither these nor a
// place; it is read, never written.
//
// Every file has exactly one encoding, and one that differs from the encoding
// of its own content is refused. Only settings that this package changes are
// accepted, because undoing a journal writes to /proc/sys as root.
type journal struct {
	place     place
	link      string
	index     int            // of link; 0: not known
	addresses []netip.Prefix // added to link, in that order
	lan       []lanRoute     // added, in that order
	settings  []change       // in the order of writing
}

// change is one setting, with the value it had and the value that we gave it.
// The two are equal for a setting that was right but that undoing another one
// would change.
type change struct {
	key      setting
	old, new string
	index    int // of the interface; 0: of none, or not known
}

// place is where changes were made: in one run of one kernel, and there in one
// network namespace. Elsewhere none of them exists.
type place struct {
	boot  string // the kernel's random ID of its run; empty: not known
	netns uint64 // the cookie of the namespace; 0: not known
}

// left reports whether what was changed at p cannot be found at now.
func (p place) left(now place) bool {
	return p.boot != "" && now.boot != "" && p.boot != now.boot ||
		p.netns != 0 && now.netns != 0 && p.netns != now.netns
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

// note adds a setting to the journal. If it is there already, the value before
// our first write stays the one to go back to. Router advertisements come first,
// so that they are restored last.
func (j *journal) note(w wish, now string) {
	if c := j.find(w.key); c != nil {
		c.new = w.value
		return
	}
	c := change{key: w.key, old: now, new: w.value, index: w.index}
	if strings.HasSuffix(string(w.key), "/"+acceptRA) {
		i := slices.IndexFunc(j.settings, func(c change) bool { return !strings.HasSuffix(string(c.key), "/"+acceptRA) })
		if i >= 0 {
			j.settings = slices.Insert(j.settings, i, c)
			return
		}
	}
	j.settings = append(j.settings, c)
}

// wish is a setting as Apply wants it.
type wish struct {
	key   setting
	value string
	index int // of the interface; 0: of none
	// keep only journals the setting, because another wish changes it and
	// taking that back does so again.
	keep bool
}

// clone returns a copy that shares nothing.
func (j *journal) clone() *journal {
	return &journal{
		place: j.place, link: j.link, index: j.index,
		addresses: slices.Clone(j.addresses), lan: slices.Clone(j.lan), settings: slices.Clone(j.settings),
	}
}

// encode returns the one encoding of j.
func (j *journal) encode() []byte { return j.encodeAs(journalHeader) }

// encodeAs returns the one encoding of j in the version with that header.
func (j *journal) encodeAs(header string) []byte {
	var b bytes.Buffer
	first := header == journalHeader1
	if first {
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
		if !first {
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
	if header != journalHeader && header != journalHeader1 || len(lines) < 2 {
		return nil, errors.New("first line is unknown or the only one")
	}
	j := &journal{}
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

// fromVersion1 adds to a line of version 1 what it lacks.
func fromVersion1(line string) string {
	if strings.HasPrefix(line, "link ") || strings.HasPrefix(line, "set ") {
		return line + " 0"
	}
	return line
}

func (j *journal) decodeLine(line string) error {
	fields := strings.Split(line, " ")
	index, indexErr := strconv.Atoi(fields[len(fields)-1])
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
	case fields[0] == "link" && len(fields) == 3 && j.link == "" && validLinkName(fields[1]) && indexErr == nil && index >= 0:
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
		if !c.key.ours() || !validValue(c.old) || !validValue(c.new) || indexErr != nil || index < 0 {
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

// setting is the path of a kernel setting below /proc/sys. A feature of an interface and a proxy
// entry, which are not there, have paths of the same form with the families "ethtool" and "proxy".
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

// String is the name that people know from sysctl, as far as that is possible.
func (s setting) String() string { return string(s) }

// family and leaf are the second and the last part of the path.
func (s setting) family() string { return strings.Split(string(s), "/")[1] }
func (s setting) leaf() string   { return string(s[strings.LastIndexByte(string(s), '/')+1:]) }

// link is the interface that the setting is of; "all" and "default" are none.
func (s setting) link() string { return strings.Split(string(s), "/")[3] }

// of is the same setting of another interface.
func (s setting) of(link string) setting {
	return setting("net/" + s.family() + "/conf/" + link + "/" + s.leaf())
}

// typed is the name as one types it for sysctl(8), which wants a slash for
// each dot in the name of an interface.
func (s setting) typed() string {
	return strings.NewReplacer("/", ".", ".", "/").Replace(string(s))
}

// ours reports whether s is a setting that this package may change.
func (s setting) ours() bool {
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

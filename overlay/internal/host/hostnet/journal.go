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
// A place line has the boot ID and the network namespace. A set line has a setting, its old value and our value.
// The last number of a link or set line is the interface index, because the kernel reuses names but not indexes.
// Version 1 has neither indexes nor a place line. This package reads version 1, but never writes it.
//
// A journal has exactly one valid encoding: decodeJournal encodes what it has read, and refuses the file if the bytes differ.
// It also accepts only the settings that this package changes, because undoing a journal writes to /proc/sys as root.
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
// it keeps the value from before our first write.
//
// The accept_ra settings go to the front, so that they are restored last. Forwarding has to be off by then, because an
// interface that forwards ignores router advertisements once its accept_ra is 1 again.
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

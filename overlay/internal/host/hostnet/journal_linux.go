package hostnet

import (
	"fmt"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// commitJournal writes next to disk and then makes it the current journal. It does nothing if next lists the same changes.
func (h *Host) commitJournal(next *journal) error {
	if slices.Equal(next.settings, h.journal.settings) && slices.Equal(next.addresses, h.journal.addresses) &&
		slices.Equal(next.lan, h.journal.lan) {
		return nil
	}
	if err := h.save(next); err != nil {
		return err
	}
	h.journal = next
	return nil
}

// save stores a journal. With Config.AllowBadDisk a disk that takes no writes is no error, and the next Apply repeats the write.
func (h *Host) save(j *journal) error {
	err := h.store.save(j)
	tolerated := h.cfg.AllowBadDisk && isDiskFault(err)
	if tolerated && !h.unsaved {
		h.log.Warn("changes to the host are not journaled; a crash would leave them in place", "err", err)
	}
	h.unsaved = tolerated
	if tolerated {
		return nil
	}
	return err
}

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

// followRenames brings the journal up to date with the interfaces that were renamed or deleted.
//
// A journalled setting follows its interface by index. If no interface has that index, the entry is dropped, even if
// another interface has taken the name.
//
// The overlay interface is not followed: followRenames looks it up by its journalled name. If that name is missing or
// has another index, the overlay interface counts as gone, and its addresses leave the journal.
func (h *Host) followRenames() error {
	hasIndex := func(c change) bool { return c.index != 0 } // false for a global setting, and if the index is unknown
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
	overlayIsGone := next.index != 0 && indexes[next.link] != next.index
	if overlayIsGone {
		next.index = 0
		next.addresses = nil
	}
	return h.commitJournal(next)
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

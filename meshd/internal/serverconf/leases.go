package serverconf

import (
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"strings"

	"github.com/planetmesh/planetmesh/overlay/openvpn"
)

// LeaseFile is the file of ifconfig-pool-persist, which records the dynamic address of each client.
type LeaseFile struct {
	Path string // empty without the option
	// Fixed says that the interval is 0: the file is only read, and its addresses go to no other client.
	Fixed bool

	written  bool // OpenVPN would write the file
	withIPv6 bool // the lines have a field for the IPv6 address
}

// Read reads the lease file. Without the option or the file, there are no leases.
func (f LeaseFile) Read() ([]openvpn.Lease, error) {
	if f.Path == "" {
		return nil, nil
	}
	text, err := ReadFile(f.Path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return parseLeases(string(text)), err
}

// parseLeases parses lines of the form NAME,ADDRESS. It skips lines without an IPv4 address, like ifconfig_pool_read in pool.c.
func parseLeases(text string) (leases []openvpn.Lease) {
	for line := range strings.Lines(text) {
		fields := strings.Split(strings.TrimRight(line, "\r\n"), ",")
		if len(fields) < 2 || line[0] == '#' || line[0] == ';' {
			continue
		}
		if address, _ := netip.ParseAddr(strings.TrimSpace(fields[1])); address.Is4() {
			leases = append(leases, openvpn.Lease{Name: fields[0], Address: address})
		}
	}
	return leases
}

// Write writes the lease file if OpenVPN would write it.
func (f LeaseFile) Write(leases []openvpn.Lease) error {
	if !f.written {
		return nil
	}
	var text []byte
	for _, l := range leases {
		text = fmt.Appendf(text, "%s,%v", l.Name, l.Address)
		if f.withIPv6 {
			text = fmt.Appendf(text, ",%s", addressText(l.Address6))
		}
		text = append(text, '\n')
	}
	return overwrite(f.Path, text)
}

func addressText(a netip.Addr) string {
	if !a.IsValid() {
		return ""
	}
	return a.String()
}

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
}

// writesLeases reports whether the server writes the lease file. With duplicate-cn, OpenVPN records no client names.
func (s *Server) writesLeases() bool { return s.Leases.Path != "" && !s.Leases.Fixed && !s.DuplicateCN }

// ReadLeases reads the lease file. Without the option or the file, there are no leases.
func (s *Server) ReadLeases() ([]openvpn.Lease, error) {
	if s.Leases.Path == "" {
		return nil, nil
	}
	text, err := ReadFile(s.Leases.Path)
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

// WriteLeases writes the lease file if OpenVPN would write it.
func (s *Server) WriteLeases(leases []openvpn.Lease) error {
	if !s.writesLeases() {
		return nil
	}
	var text []byte
	for _, l := range leases {
		text = fmt.Appendf(text, "%s,%v", l.Name, l.Address)
		if s.Version > V24 {
			text = fmt.Appendf(text, ",%s", addressText(l.Address6))
		}
		text = append(text, '\n')
	}
	return overwrite(s.Leases.Path, text)
}

func addressText(a netip.Addr) string {
	if !a.IsValid() {
		return ""
	}
	return a.String()
}

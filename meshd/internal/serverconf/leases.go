package serverconf

import (
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"strings"

	"github.com/planetmesh/planetmesh/overlay/openvpn"
)

// LeaseFile is ifconfig-pool-persist.
type LeaseFile struct {
	Path string // empty without the option
	// Fixed says that the interval is 0: the file is only read, and its addresses go to no other client.
	Fixed bool
}

// With duplicate-cn, OpenVPN keeps no names.
func (s *Server) writesLeases() bool { return s.Leases.Path != "" && !s.Leases.Fixed && !s.DuplicateCN }

// ReadLeases reads the file, if there is one.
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

// parseLeases skips the lines without an IPv4 address, like ifconfig_pool_read in pool.c.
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

// WriteLeases writes the file if OpenVPN would.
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

package openvpn

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"strconv"
	"strings"
	"time"
)

const (
	// resolveTimeout bounds one name lookup.
	resolveTimeout = 10 * time.Second
	// resolveAgainTimeout bounds a lookup if an earlier lookup has found an address. The resolver may be reachable only
	// through the connection that is down, and the peer may still have that address.
	resolveAgainTimeout = 2 * time.Second
)

// remote resolves Config.Remote. One goroutine at a time uses it.
type remote struct {
	known []netip.Addr // the result of the last successful lookup
}

// remoteIsName reports whether Remote is a host name that must be resolved.
func (c *Config) remoteIsName() bool {
	if c.Remote == "" || c.transport != nil {
		return false
	}
	host, _, err := splitRemote(c.Remote)
	if err != nil {
		return false
	}
	_, err = netip.ParseAddr(host)
	return err != nil
}

// find returns the peer's address, or an invalid address if none is configured. If a name has several addresses, each
// attempt takes the next address. If the lookup fails, find uses the addresses of the last successful lookup.
func (r *remote) find(ctx context.Context, c *Config, attempt int) (netip.AddrPort, error) {
	if c.Remote == "" {
		return netip.AddrPort{}, nil
	}
	host, port, err := splitRemote(c.Remote)
	if err != nil {
		return netip.AddrPort{}, err
	}
	if addr, err := netip.ParseAddr(host); err == nil {
		return netip.AddrPortFrom(addr.Unmap(), port), nil
	}
	timeout := resolveTimeout
	if len(r.known) > 0 {
		timeout = resolveAgainTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	// The peer's address must have the family of the local address. An unset address and "::" permit both families.
	network := "ip"
	if local := c.Local.Addr().Unmap(); local.Is4() {
		network = "ip4"
	} else if local.Is6() && !local.IsUnspecified() {
		network = "ip6"
	}
	lookup := c.lookup
	if lookup == nil {
		lookup = net.DefaultResolver.LookupNetIP
	}
	found, err := lookup(ctx, network, host)
	if err == nil && len(found) > 0 {
		r.known = found
	}
	if len(r.known) == 0 {
		return netip.AddrPort{}, err
	}
	return netip.AddrPortFrom(r.known[attempt%len(r.known)].Unmap(), port), nil
}

// tryLocal binds the local address and closes the socket again, to find out whether the address can be used.
func tryLocal(ctx context.Context, c *Config) error {
	t, err := openTransport(ctx, c, netip.AddrPort{})
	if err == nil {
		t.close()
	}
	return err
}

// splitRemote splits "host:port", "[v6]:port", "host" or a bare address. The default port is 1194.
func splitRemote(s string) (host string, port uint16, err error) {
	if addr, err := netip.ParseAddr(strings.Trim(s, "[]")); err == nil {
		return addr.String(), defaultPort, nil
	}
	if !strings.Contains(s, ":") {
		return s, defaultPort, nil
	}
	host, text, err := net.SplitHostPort(s)
	if err != nil {
		return "", 0, err
	}
	n, err := strconv.ParseUint(text, 10, 16)
	if err != nil || n == 0 || host == "" {
		return "", 0, errors.New("want host:port")
	}
	return host, uint16(n), nil
}

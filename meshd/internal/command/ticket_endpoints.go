package command

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// parseEndpoints reads the arguments of --endpoint: addresses and host names, each
// with a port.
func parseEndpoints(words []string) (addrs []netip.AddrPort, names []string, err error) {
	var errs usageErrors
	for _, word := range words {
		word = strings.TrimSpace(word)
		addr, err := netip.ParseAddrPort(word)
		_, _, nameErr := core.ParseHostPort(word)
		switch ip := addr.Addr(); {
		case nameErr == nil:
			names = append(names, word)
		case err != nil || addr.Port() == 0:
			errs.add("--endpoint %q: want ADDRESS:PORT or NAME:PORT, such as 203.0.113.7:%d", word, core.DefaultPort)
		case ip.IsUnspecified(), ip.IsMulticast():
			errs.add("--endpoint %v: want the address of one host", addr)
		default:
			addrs = append(addrs, netip.AddrPortFrom(ip.Unmap(), addr.Port()))
		}
	}
	return addrs, names, errs.usage()
}

// lookupTimeout bounds one DNS lookup: the operator waits at a terminal.
const lookupTimeout = 5 * time.Second

// lookUp resolves host names, because a ticket holds addresses only.
func lookUp(ctx context.Context, names []string) ([]netip.AddrPort, error) {
	var out []netip.AddrPort
	for _, name := range names {
		host, port, err := core.ParseHostPort(name)
		if err != nil {
			return nil, fmt.Errorf("%q %w", name, err)
		}
		limited, cancel := context.WithTimeout(ctx, lookupTimeout)
		found, err := net.DefaultResolver.LookupNetIP(limited, "ip", host)
		cancel()
		if err != nil {
			return nil, cli.Hint(fmt.Errorf("endpoint %s: %w", name, err), "give an address instead of the name")
		}
		for _, a := range found {
			e := netip.AddrPortFrom(a.Unmap().WithZone(""), port)
			if a.IsGlobalUnicast() && !slices.Contains(out, e) {
				out = append(out, e)
			}
		}
	}
	return out, nil
}

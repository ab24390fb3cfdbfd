package dnsd

import (
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// redirection is the state of Mesh.Redirect, which passes the queries for port 53 to listeners on other ports.
type redirection struct {
	to   []netip.AddrPort // the bound addresses of the listeners
	stop func() error     // nil while nothing is redirected
}

// set redirects port 53 to the listeners in to, unless that redirection is in effect already.
// With no listeners, its error still says whether the host can redirect.
func (r *redirection) set(mesh Mesh, to []netip.AddrPort) (err error) {
	if r.stop == nil || !slices.Equal(r.to, to) {
		r.close()
		r.to = to
		r.stop, err = mesh.Redirect(to)
	}
	return err
}

func (r *redirection) close() {
	if r.stop != nil {
		_ = r.stop() // cannot fail after Redirect has succeeded
	}
	*r = redirection{}
}

func notRedirected(err error) core.Finding {
	return core.Finding{
		Check: check.DNSListen, Cause: "DNS queries are not answered, because meshd cannot share port 53 with other DNS servers: " + err.Error(),
		Fix: `set dns.listen: "auto" takes port 53, 127.0.0.1:1053 suits a host with a DNS server, and "off" only publishes names`,
	}
}

// inUse returns each of addrs for which a UDP socket of this host receives on port 53. inUse reads the kernel's tables
// (proc_net(5)), because a trial bind could make a DNS server fail that starts at the same moment.
func inUse(addrs []netip.AddrPort) (found []netip.AddrPort) {
	port := fmt.Sprintf(":%04X", conf.DNSPort)
	for _, table := range []string{"udp", "udp6"} {
		text, _ := os.ReadFile("/proc/self/net/" + table) // if the table is unreadable, the other server still gets its queries
		for line := range strings.Lines(string(text)) {
			_, rest, _ := strings.Cut(line, ": ") // a line begins with "SLOT: ADDRESS:PORT ", in hexadecimal
			local, _, _ := strings.Cut(rest, " ")
			digits, isDNSPort := strings.CutSuffix(local, port)
			if !isDNSPort {
				continue
			}
			bound := procAddr(digits)
			for _, at := range addrs {
				byWildcard := bound.IsUnspecified() && (bound.Is6() || at.Addr().Is4()) // a socket on :: counts for IPv4 too
				if bound == at.Addr() || byWildcard {
					found = append(found, at)
				}
			}
		}
	}
	return found
}

// procAddr decodes an address that is printed as 32-bit words in host byte order.
func procAddr(digits string) netip.Addr {
	b, _ := hex.DecodeString(digits) // an error gives an invalid address
	for word := b; len(word) >= 4; word = word[4:] {
		binary.NativeEndian.PutUint32(word, binary.BigEndian.Uint32(word))
	}
	addr, _ := netip.AddrFromSlice(b)
	return addr.Unmap()
}

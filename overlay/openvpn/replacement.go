package openvpn

import (
	"crypto/x509"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"
)

// Replacement makes a Server behave like the OpenVPN process whose place it takes, so that the existing clients of that
// process keep working. Such a Server differs from a Server without a Replacement in these ways:
//
//   - The server pushes only what Client returns, then Settings.Routes, and then the addresses and the protocol options.
//   - Fixed addresses are not kept out of the pool. The last client that claims an address or a prefix gets its packets,
//     and the longest prefix wins.
//   - With Settings.ClientToClient, packets between clients do not pass the Device. Without that setting, they all do.
//   - Multicast packets of the Device go to all clients.
//
// Settings.Clients, Settings.Others and Settings.Push have no effect. Several goroutines call the functions.
type Replacement struct {
	// Client returns the settings of a common name when its client connects. ClientConfig.Push is the whole list of
	// options. After a renegotiation only ClientConfig.Disabled counts. An error refuses the client. Required.
	Client func(name string) (ClientConfig, error)
	// Verify can refuse a certificate that has passed the other checks, in each TLS handshake. It may call Server.Update,
	// and may be nil.
	Verify func(chain []*x509.Certificate) error
	// Direct reports whether packets between two addresses of clients may bypass the Device. nil means always.
	Direct func(a, b netip.Addr) bool

	// TLS restricts the cipher suites and the groups.
	TLS TLSLimits

	// Local is the server's inner IPv4 address, which no client can claim.
	Local netip.Addr
	// Ping and PingRestart are the server's own timers. They replace the timers of ServerConfig. Zero means never.
	Ping, PingRestart time.Duration
	// MSSFix clamps the TCP segments from and to all clients.
	MSSFix MSSFix
	// Leases replace ServerConfig.Leases. With FixedLeases, no other name ever gets their addresses.
	Leases      []Lease
	FixedLeases bool
	// BorrowAddress6 gives a client with only a fixed IPv4 address the next IPv6 address of the pool, which stays free for
	// a later client. OpenVPN does so since 2.5 (multi_client_connect_early_setup in multi.c).
	BorrowAddress6 bool
	// IPv4Only ignores clients with an outer IPv6 address. Without it, MSSFix counts an IPv6 header for every client, as
	// OpenVPN does for a socket of both families (get_ip_encap_overhead in mss.c).
	IPv4Only bool
	// NoProtocolFlags pushes none of the protocol options that came with OpenVPN 2.6.
	NoProtocolFlags bool
	// NoCipherPush does not push the cipher, like OpenVPN 2.4 with --ncp-disable.
	NoCipherPush bool
}

// ErrRevoked is the cause of a refusal because of a CRL. Replacement.Verify may wrap it too.
var ErrRevoked = errors.New("revoked")

// pushBundle is the size at which OpenVPN starts another PUSH_REPLY text (safe_cap in send_push_reply). A Replacement
// must use the same size, because a client reopens its interface if the texts are split elsewhere.
const pushBundle = 1024 - 84

// zeroAsNever converts a timer of a Replacement, where zero means never, to a timer of a Config, where negative means never.
func zeroAsNever(d time.Duration) time.Duration {
	if d == 0 {
		return -1
	}
	return d
}

// addressOptions returns the options for the client's addresses, as prepare_push_reply of OpenVPN does.
func (a *assignment) addressOptions(pool Pool) (out []string) {
	c := a.config
	if a.address6.IsValid() && !slices.Contains(c.PushRemove, "ifconfig-ipv6") {
		out = append(out, fmt.Sprintf("ifconfig-ipv6 %v/%d %v", a.address6, c.Bits6, c.Remote6))
	}
	remote := c.Remote
	if pool.Net30 && !remote.IsValid() {
		remote = otherEnd(a.address)
	}
	if !slices.Contains(c.PushRemove, "ifconfig") {
		out = append(out, fmt.Sprintf("ifconfig %v %v", a.address, remote))
	}
	return out
}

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
//   - The server pushes only the options that [Replacement.Client] returns for a client, then
//     Settings.Routes, and then the addresses and the protocol options.
//   - Fixed addresses are not kept out of the pool. The last client that claims an address or a prefix gets its packets,
//     and the longest prefix wins.
//   - With Settings.ClientToClient, the server forwards between its clients itself, unless Direct refuses.
//     Without that setting, all packets go through the Device.
//   - Multicast packets of the Device go to all clients.
//
// Settings.Clients, Settings.Others and Settings.Push have no effect. Client, Verify and Direct must be safe for concurrent use.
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
	// MSSFix clamps the TCP segments from and to all clients. IPv4Only decides which outer header it counts.
	MSSFix MSSFix
	// Leases replace ServerConfig.Leases. With FixedLeases, no other name ever gets their addresses.
	Leases      []Lease
	FixedLeases bool
	// BorrowAddress6 gives a client with only a fixed IPv4 address the next IPv6 address of the pool. That address is not
	// reserved, so a later client may get it too. OpenVPN does so since 2.5 (multi_client_connect_early_setup in multi.c).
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

// addressOptions returns the options for the client's addresses, as prepare_push_reply of OpenVPN does.
func (a *assignment) addressOptions(pool Pool) (out []string) {
	c := a.config
	if a.address6.IsValid() && !slices.Contains(c.PushRemove, "ifconfig-ipv6") {
		out = append(out, fmt.Sprintf("ifconfig-ipv6 %v/%d %v", a.address6, c.Bits6, c.Remote6))
	}
	peerOrNetmask := c.Remote // the second argument of ifconfig: a netmask in the topology subnet, and else the peer
	if pool.Net30 && !peerOrNetmask.IsValid() {
		peerOrNetmask = otherEnd(a.address)
	}
	if !slices.Contains(c.PushRemove, "ifconfig") {
		out = append(out, fmt.Sprintf("ifconfig %v %v", a.address, peerOrNetmask))
	}
	return out
}

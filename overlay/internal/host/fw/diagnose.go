package fw

import (
	"fmt"
	"net/netip"
)

// Uplink is an interface through which peers are reached, with one of its addresses.
type Uplink struct {
	Name  string
	Index int
	Addr  netip.Addr
}

// Port is a port on which this host receives packets.
type Port struct {
	Number uint16
	TCP    bool
	// Sends says that this host also sends the first packet from the port, as it does to its peers.
	Sends bool
	// Any says that the port needs to be open on only one of the interfaces. Otherwise it must be open on all of them.
	Any bool
	// From is the sender of the incoming packets. The zero value stands for an unknown sender.
	From netip.Addr
}

// Finding is a foreign firewall chain that drops the packets which are forwarded into or out of the overlay, or the
// packets of a Port.
type Finding struct {
	// Family and Table are the nftables names, as in `nft list table`.
	// For rules of the old iptables kernel interface the family is
	// "iptables-legacy" or "ip6tables-legacy".
	Family, Table string
	// Chain is the base chain.
	Chain string
	// Certain is false if some rule accepts a part of the packets, or may
	// do so, or if the rules could not be read.
	Certain bool
	// Certain4 and Certain6 are Certain for one address family. Only Diagnose sets them.
	Certain4, Certain6 bool
	// Why is the reason, in one line.
	Why string
	// Fix is the exact command to type in a shell.
	Fix string
}

// String is one line that names the chain, the reason and the fix.
func (f Finding) String() string {
	return fmt.Sprintf("%s %s %s: %s; fix: %s", f.Family, f.Table, f.Chain, f.Why, f.Fix)
}

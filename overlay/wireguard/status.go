package wireguard

import (
	"net/netip"
	"time"
)

// Status is a snapshot of an Endpoint.
type Status struct {
	Port      uint16 // UDP port; 0 if it was not chosen by the Config
	PublicKey PublicKey
	Refused   uint64 // packets with a source outside their peer's allowed IPs
	// RefusedIPv6 is the part of Refused that is IPv6. It includes the router solicitations of idle peers.
	RefusedIPv6 uint64
	Peers       []PeerStatus // in the order of SetPeers

	// SendBufferFull counts the packets that were dropped because the interface of their peer was too slow.
	SendBufferFull uint64
}

// PeerStatus is the state of a peer.
type PeerStatus struct {
	Name      string
	PublicKey PublicKey
	Up        bool           // authenticated packets arrive
	Known     bool           // the peer has been up at some time
	Since     time.Time      // when Up last changed
	Heard     time.Time      // the last authenticated packet, to the second; zero if none
	Handshake time.Time      // the last handshake; zero if there was none
	Endpoint  netip.AddrPort // the peer's outer address; not valid while unknown
	Source    netip.Addr     // this host's address in the last handshake with Endpoint; not valid while unknown
	Rx, Tx    uint64         // bytes of WireGuard packets
	Problem   string         // why the peer cannot be reached, if known
	// LockedOut says that the peer's clock went back, so that its handshakes are refused as replays. That ends when its
	// clock has caught up, or with SetPeers.
	LockedOut bool
}

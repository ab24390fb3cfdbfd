package openvpn

import (
	"net/netip"
	"strconv"
	"sync/atomic"
	"time"
)

// State is the connection state of an endpoint.
type State uint8

const (
	// StateConnecting means that no authenticated packet has arrived yet, or none since the connection
	// restarted.
	StateConnecting State = iota
	// StateUp means that the peer is authenticated and inner packets pass.
	StateUp
	// StateClosed means that the endpoint has ended.
	StateClosed
)

// String returns "connecting", "up" or "closed".
func (s State) String() string {
	switch s {
	case StateConnecting:
		return "connecting"
	case StateUp:
		return "up"
	case StateClosed:
		return "closed"
	}
	return "State(" + strconv.Itoa(int(s)) + ")"
}

// MarshalText returns the text of String.
func (s State) MarshalText() ([]byte, error) { return []byte(s.String()), nil }

// Status is a snapshot of an endpoint.
type Status struct {
	// State is the connection state, and Since is the wall clock time of its last change.
	State State     `json:"state"`
	Since time.Time `json:"since"`
	// Mode is "static", "tls-client" or "tls-server".
	Mode string `json:"mode"`
	// Transport is the text of the configured transport.
	Transport string `json:"transport"`
	// Local and Peer are the outer addresses, invalid while not known.
	Local netip.AddrPort `json:"local"`
	Peer  netip.AddrPort `json:"peer"`
	// Cipher and Digest protect the packets now. In TLS mode Cipher is empty
	// before the negotiation; AEAD ciphers have no digest.
	Cipher Cipher `json:"cipher,omitempty"`
	Digest Digest `json:"digest,omitempty"`
	// KeyID is the key ID of the current key in TLS mode. Keys is the number of keys that were negotiated since Open.
	KeyID uint8  `json:"keyId"`
	Keys  uint64 `json:"keys"`
	// TLSVersion is the TLS version of the current key, or "" in static key mode.
	TLSVersion string `json:"tlsVersion,omitempty"`
	// DataV2 says that data packets carry a peer id, which is PeerID.
	DataV2 bool   `json:"dataV2,omitempty"`
	PeerID uint32 `json:"peerId,omitempty"`
	// PeerOptions is the options string of the peer in TLS mode.
	PeerOptions string `json:"peerOptions,omitempty"`
	// Restarts counts the connections that have ended since Open. LastError says why the last connection ended or the
	// last negotiation failed. It is "" if neither has happened.
	Restarts  uint64 `json:"restarts"`
	LastError string `json:"lastError,omitempty"`
	// Heard is when the last authenticated packet arrived, zero if none did.
	Heard    time.Time `json:"heard"`
	Counters Counters  `json:"counters"`
}

// Counters are the totals since Open. InBytes and OutBytes count the bytes of inner packets. ReceivedBytes and SentBytes
// count the bytes of UDP payloads or TCP frames.
type Counters struct {
	// InPackets came from the peer and went to the Device.
	InPackets uint64 `json:"inPackets"`
	InBytes   uint64 `json:"inBytes"`
	// OutPackets came from the Device and went to the peer.
	OutPackets uint64 `json:"outPackets"`
	OutBytes   uint64 `json:"outBytes"`
	// ReceivedPackets and SentPackets are outer packets of every kind.
	ReceivedPackets uint64 `json:"receivedPackets"`
	ReceivedBytes   uint64 `json:"receivedBytes"`
	SentPackets     uint64 `json:"sentPackets"`
	SentBytes       uint64 `json:"sentBytes"`
	// Dropped counts what was dropped, by reason. Reasons without any are left out.
	Dropped map[Reason]uint64 `json:"dropped,omitempty"`
}

// counters are the live Counters.
type counters struct {
	inPackets, inBytes, outPackets, outBytes                     atomic.Uint64
	receivedPackets, receivedBytes, sentPackets, sentBytes, keys atomic.Uint64
	dropped                                                      [reasonCount]atomic.Uint64
}

func (c *counters) snapshot() Counters {
	s := Counters{
		InPackets: c.inPackets.Load(), InBytes: c.inBytes.Load(),
		OutPackets: c.outPackets.Load(), OutBytes: c.outBytes.Load(),
		ReceivedPackets: c.receivedPackets.Load(), ReceivedBytes: c.receivedBytes.Load(),
		SentPackets: c.sentPackets.Load(), SentBytes: c.sentBytes.Load(),
		Dropped: map[Reason]uint64{},
	}
	for r := range c.dropped {
		if n := c.dropped[r].Load(); n > 0 {
			s.Dropped[Reason(r)] = n
		}
	}
	return s
}

// add adds other to c. c.Dropped is not nil.
func (c *Counters) add(other Counters) {
	c.InPackets += other.InPackets
	c.InBytes += other.InBytes
	c.OutPackets += other.OutPackets
	c.OutBytes += other.OutBytes
	c.ReceivedPackets += other.ReceivedPackets
	c.ReceivedBytes += other.ReceivedBytes
	c.SentPackets += other.SentPackets
	c.SentBytes += other.SentBytes
	for reason, n := range other.Dropped {
		c.Dropped[reason] += n
	}
}

package wgdev

import (
	"bufio"
	"bytes"
	"encoding/hex"
	"fmt"
	"net/netip"
	"strconv"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// render writes changes in WireGuard's configuration protocol (https://www.wireguard.com/xplatform/). A public_key line
// begins the block of a peer, and the following lines apply to that peer. A minus sign before an allowed IP is
// wireguard-go's extension for removing one prefix.
func render(changes engine.Changes, endpoint func(trust.GatewayID) string) string {
	var b strings.Builder
	var current trust.ExchangeKey // the peer to which the next lines apply
	begin := func(key trust.ExchangeKey) {
		fmt.Fprintf(&b, "public_key=%x\n", key[:])
		current = key
	}
	for _, c := range changes {
		if c.Op == engine.AddPeer {
			// The block is written twice. wireguard-go switches off roaming for a new peer only when its first block ends. A
			// packet that arrived before that may have moved the endpoint, and the second block restores it permanently.
			begin(c.Key)
			fmt.Fprintf(&b, "endpoint=%s\n", endpoint(c.Peer))
			begin(c.Key)
			fmt.Fprintf(&b, "endpoint=%s\n", endpoint(c.Peer))
			continue
		}
		if c.Key != current {
			begin(c.Key)
			b.WriteString("update_only=true\n") // Otherwise the block would create a peer that does not exist.
		}
		switch c.Op {
		case engine.RemovePeer:
			b.WriteString("remove=true\n")
			current = trust.ExchangeKey{} // The next change needs a new block, even for the same key.
		case engine.AddPrefix:
			fmt.Fprintf(&b, "allowed_ip=%v\n", c.Prefix)
		case engine.RemovePrefix:
			fmt.Fprintf(&b, "allowed_ip=-%v\n", c.Prefix)
		}
	}
	return b.String()
}

// peerState is a peer as a driver reports it.
type peerState struct {
	endpoint string
	stats    PeerStats
	allowed  []netip.Prefix
}

// parseUAPI returns the peers in a device's answer to a "get" request. It ignores unknown keys.
func parseUAPI(text []byte) (map[trust.ExchangeKey]*peerState, error) {
	out := make(map[trust.ExchangeKey]*peerState)
	var peer *peerState
	var sec, nsec int64 // the current peer's handshake time, which takes two lines
	finishPeer := func() {
		if peer != nil && (sec != 0 || nsec != 0) {
			peer.stats.LastHandshake = time.Unix(sec, nsec)
		}
		sec, nsec = 0, 0
	}
	lines := bufio.NewScanner(bytes.NewReader(text))
	for lines.Scan() {
		key, value, _ := strings.Cut(lines.Text(), "=")
		if key == "public_key" {
			finishPeer()
			var k trust.ExchangeKey
			digits := value[:min(len(value), 2*len(k))] // More digits would overflow k.
			if n, err := hex.Decode(k[:], []byte(digits)); err != nil || n != len(k) || len(value) != 2*n {
				return nil, fmt.Errorf("public key of a peer is not %d hex digits", 2*len(k))
			}
			peer = new(peerState)
			out[k] = peer
			continue
		}
		if peer == nil { // The lines before the first peer describe the device.
			continue
		}
		var err error
		switch key {
		case "endpoint":
			peer.endpoint = value
		case "rx_bytes":
			peer.stats.Rx, err = strconv.ParseUint(value, 10, 64)
		case "tx_bytes":
			peer.stats.Tx, err = strconv.ParseUint(value, 10, 64)
		case "last_handshake_time_sec":
			sec, err = strconv.ParseInt(value, 10, 64)
		case "last_handshake_time_nsec":
			nsec, err = strconv.ParseInt(value, 10, 64)
		case "allowed_ip":
			var p netip.Prefix
			p, err = netip.ParsePrefix(value)
			peer.allowed = append(peer.allowed, p)
		}
		if err != nil {
			return nil, fmt.Errorf("%s of a peer: %w", key, err)
		}
	}
	finishPeer()
	return out, lines.Err()
}

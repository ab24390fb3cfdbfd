package record

import (
	"net/netip"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/wire"
)

// Attached is a prefix of an OpenVPN router or a WireGuard peer of the gateway.
type Attached struct {
	Prefix    netip.Prefix
	Connected bool
}

// Limits of Record.Attached and Record.NextHops, which together take at most 2 KiB of the 8 KiB of a record.
const (
	MaxAttached = 96
	MaxNextHops = 8
)

// flagConnected is the bit for Attached.Connected in the byte that follows each prefix.
const flagConnected = 1

func encodeAttached(list []Attached) (b []byte) {
	for _, a := range list {
		flags := byte(0)
		if a.Connected {
			flags = flagConnected
		}
		b = append(wire.AppendPrefix(b, a.Prefix), flags)
	}
	return b
}

// decodeAttached returns nothing for a field that is malformed or exceeds the grants. The record stays valid, because
// the field is not critical, and all gateways must accept the same records.
func decodeAttached(b []byte, grants []trust.Grant) (out []Attached) {
	for len(b) > 0 {
		p, rest, err := wire.CutPrefix(b)
		if err != nil || len(rest) == 0 || len(out) == MaxAttached || !granted(grants, p) {
			return nil
		}
		out = append(out, Attached{Prefix: p, Connected: rest[0]&flagConnected != 0})
		b = rest[1:]
	}
	return out
}

func encodeNextHops(list []netip.Addr) (b []byte) {
	for _, a := range list {
		b = wire.AppendPrefix(b, netip.PrefixFrom(a, a.BitLen()))
	}
	return b
}

// decodeNextHops returns nothing for a malformed field, like decodeAttached.
func decodeNextHops(b []byte) (out []netip.Addr) {
	for len(b) > 0 {
		p, rest, err := wire.CutPrefix(b)
		if err != nil || len(out) == MaxNextHops || !p.IsSingleIP() {
			return nil
		}
		out = append(out, p.Addr())
		b = rest
	}
	return out
}

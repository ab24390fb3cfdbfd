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

// Limits of fields 21 and 22, which take at most 2 KiB of the 8 KiB of a record.
const (
	MaxAttached = 96
	MaxNextHops = 8
)

func encodeAttached(list []Attached) (b []byte) {
	for _, a := range list {
		state := byte(0)
		if a.Connected {
			state = 1
		}
		b = append(wire.AppendPrefix(b, a.Prefix), state)
	}
	return b
}

// decodeAttached returns nothing for a field that is malformed or exceeds the grants. The record stays valid, because
// older gateways ignore the field and accept the record.
func decodeAttached(b []byte, grants []trust.Grant) (out []Attached) {
	for len(b) > 0 {
		p, rest, err := wire.CutPrefix(b)
		if err != nil || len(rest) == 0 || len(out) == MaxAttached || !granted(grants, p) {
			return nil
		}
		out, b = append(out, Attached{p, rest[0]&1 != 0}), rest[1:]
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
		out, b = append(out, p.Addr()), rest
	}
	return out
}

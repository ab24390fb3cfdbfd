package wire

import (
	"encoding/binary"
	"net/netip"
	"slices"
)

// AppendPrefix appends a prefix as family u8 ‖ bits u8 ‖ address.
func AppendPrefix(b []byte, p netip.Prefix) []byte {
	b = append(b, family(p.Addr()), byte(p.Bits()))
	return append(b, p.Addr().AsSlice()...)
}

// CutPrefix decodes the prefix at the front of b, and returns the rest of b. It refuses host bits and IPv4-mapped addresses.
func CutPrefix(b []byte) (netip.Prefix, []byte, error) {
	if len(b) < 2 {
		return netip.Prefix{}, nil, malformed("prefix cut short")
	}
	bits := int(b[1])
	addr, rest, err := cutAddr(b[0], b[2:])
	if err != nil {
		return netip.Prefix{}, nil, err
	}
	p := netip.PrefixFrom(addr, bits)
	if !p.IsValid() || p.Masked() != p || addr.Is4In6() {
		return netip.Prefix{}, nil, malformed("prefix %v/%d", addr, bits)
	}
	return p, rest, nil
}

// AppendAddrPort appends an endpoint as family u8 ‖ port u16 ‖ address.
func AppendAddrPort(b []byte, a netip.AddrPort) []byte {
	b = append(b, family(a.Addr()))
	b = binary.BigEndian.AppendUint16(b, a.Port())
	return append(b, a.Addr().AsSlice()...)
}

// CutAddrPort decodes the endpoint at the front of b, and returns the rest of b. It refuses port 0 and IPv4-mapped addresses.
func CutAddrPort(b []byte) (netip.AddrPort, []byte, error) {
	if len(b) < 3 {
		return netip.AddrPort{}, nil, malformed("address cut short")
	}
	port := binary.BigEndian.Uint16(b[1:])
	addr, rest, err := cutAddr(b[0], b[3:])
	if err != nil {
		return netip.AddrPort{}, nil, err
	}
	if addr.Is4In6() || port == 0 {
		return netip.AddrPort{}, nil, malformed("endpoint %v port %d", addr, port)
	}
	return netip.AddrPortFrom(addr, port), rest, nil
}

// family returns the byte that stands for the address family in the encoding.
func family(a netip.Addr) byte {
	if a.Is4() {
		return 4
	}
	return 6
}

// cutAddr decodes the address of a family at the front of b, and returns the rest of b.
func cutAddr(family byte, b []byte) (netip.Addr, []byte, error) {
	n := 0
	switch family {
	case 4:
		n = 4
	case 6:
		n = 16
	}
	if n == 0 || len(b) < n {
		return netip.Addr{}, nil, malformed("address of family %d in %d bytes", family, len(b))
	}
	addr, _ := netip.AddrFromSlice(b[:n]) // cannot fail with 4 or 16 bytes
	return addr, b[n:], nil
}

// Prefixes encodes a list of prefixes, which must be ascending.
func Prefixes(list []netip.Prefix) []byte {
	var b []byte
	for _, p := range list {
		b = AppendPrefix(b, p)
	}
	return b
}

// ComparePrefixes orders prefixes by family, address, then length.
func ComparePrefixes(a, b netip.Prefix) int {
	if c := a.Addr().Compare(b.Addr()); c != 0 {
		return c
	}
	return a.Bits() - b.Bits()
}

// DecodePrefixes reads a strictly ascending list of at most limit prefixes.
func DecodePrefixes(b []byte, limit int) ([]netip.Prefix, error) {
	var out []netip.Prefix
	for len(b) > 0 {
		p, rest, err := CutPrefix(b)
		if err != nil {
			return nil, err
		}
		if n := len(out); n > 0 && ComparePrefixes(out[n-1], p) >= 0 {
			return nil, malformed("prefix %v after %v", p, out[n-1])
		}
		if len(out) == limit {
			return nil, malformed("more than %d prefixes", limit)
		}
		out = append(out, p)
		b = rest
	}
	return out, nil
}

// AddrPorts encodes a list of endpoints.
func AddrPorts(list []netip.AddrPort) []byte {
	var b []byte
	for _, a := range list {
		b = AppendAddrPort(b, a)
	}
	return b
}

// DecodeAddrPorts reads at most limit endpoints without duplicates.
func DecodeAddrPorts(b []byte, limit int) ([]netip.AddrPort, error) {
	var out []netip.AddrPort
	for len(b) > 0 {
		a, rest, err := CutAddrPort(b)
		if err != nil {
			return nil, err
		}
		if slices.Contains(out, a) {
			return nil, malformed("endpoint %v twice", a)
		}
		if len(out) == limit {
			return nil, malformed("more than %d endpoints", limit)
		}
		out = append(out, a)
		b = rest
	}
	return out, nil
}

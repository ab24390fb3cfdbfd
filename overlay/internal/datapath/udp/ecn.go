package udp

import "golang.zx2c4.com/wireguard/conn"

// These are the values and the mask of the ECN field, the two low bits of the TOS byte (RFC 3168, section 5).
const (
	NotECT  = 0
	ECT1    = 1
	ECT0    = 2
	CE      = 3
	ECNMask = 3
)

// TOSOf is the TOS byte of the datagram that an endpoint came with, 0 if it is not known.
func TOSOf(from conn.Endpoint) byte {
	if e, ok := from.(interface{ TOS() byte }); ok {
		return e.TOS()
	}
	return 0
}

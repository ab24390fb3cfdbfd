package attach

import (
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/overlay/openvpn"
)

// A tunnel over UDP adds headers to each packet, so a packet of the interface's MTU may not fit into one outer packet.
// The gateway therefore clamps the MSS of TCP connections through the tunnel, as OpenVPN's option mssfix does.

// The sizes that limit a packet in a tunnel over UDP, in bytes.
const (
	// outerMTU is the limit that OpenVPN 2.6 sets by default for outer packets that carry TCP (mssfix 1492). It is 1,500
	// minus a PPPoE header.
	outerMTU     = 1492
	outerHeaders = 40 + 8 // IPv6, which is the larger family, and UDP
	// A CBC cipher adds an initialisation vector, the packet ID of static key mode (8), and padding of up to one block.
	overheadAESCBC      = 16 + 8 + 16
	overhead64BitCBC    = 8 + 8 + 8  // Blowfish and Triple DES
	overheadAEAD        = 4 + 4 + 16 // opcode with peer ID, packet ID, tag
	overheadCompression = 1          // the compression byte
	overheadFragment    = 4          // the header of the option fragment
)

// minClamp is the smallest valid core.Attachment.ClampMTU.
const minClamp = 576

// clampMTU returns core.Attachment.ClampMTU for an entry. That is the largest inner packet that fits into one outer
// packet of outerMTU, or of a server's mssfix. It returns 0 if the MTU of the interface needs no clamping. That
// includes a tunnel over TCP without mssfix, which has no outer packets to fit into.
func clampMTU(o *conf.OpenVPN) int {
	payload := outerMTU - outerHeaders // the room for one OpenVPN packet
	cipher := o.Cipher
	if o.Server != nil && o.Server.MSSFix > 0 {
		payload = o.Server.MSSFix
		for _, c := range o.DataCiphers {
			if c == openvpn.CipherAES128CBC || c == openvpn.CipherAES192CBC || c == openvpn.CipherAES256CBC {
				cipher = c // the largest overhead that a client can negotiate
			}
		}
	} else if o.Transport != openvpn.UDP {
		return 0
	}
	hmacSizes := map[openvpn.Digest]int{
		openvpn.DigestMD5: 16, openvpn.DigestSHA1: 20, openvpn.DigestSHA256: 32, openvpn.DigestSHA384: 48, openvpn.DigestSHA512: 64,
	}
	overhead := hmacSizes[o.Auth]
	switch cipher {
	case openvpn.CipherBlowfishCBC, openvpn.CipherTripleDESCBC:
		overhead += overhead64BitCBC
	case "": // TLS mode without a fallback cipher usually negotiates an AEAD cipher, which needs no HMAC
		overhead = overheadAEAD
	default:
		overhead += overheadAESCBC
	}
	if o.Compression != openvpn.FramingNone {
		overhead += overheadCompression
	}
	if o.Fragment > 0 {
		overhead += overheadFragment
	}
	if fits := max(payload-overhead, minClamp); fits < o.Tunnel.MTU {
		return fits
	}
	return 0
}

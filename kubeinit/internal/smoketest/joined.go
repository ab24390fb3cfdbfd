package smoketest

import (
	"encoding/binary"
	"slices"
)

// apart returns the packets that b stands for. Offloads join datagrams of a flow under one header,
// virtual links pass them on so, and a packet socket sees them before UDP cuts them again
// (udp_queue_rcv_skb in net/ipv4/udp.c). Each of ours says how long it was, and parsePacket
// checks that under the signature.
func apart(b []byte) (packets [][]byte) {
	const udpHeader, sizeAt = 8, 6
	if len(b) == 0 {
		return nil
	}
	ip, lengthAt, uncounted := 20, 2, 0
	if b[0]>>4 == 6 {
		ip, lengthAt, uncounted = 40, 4, 40
	}
	headers := ip + udpHeader
	if len(b) < headers || int(binary.BigEndian.Uint16(b[lengthAt:])) != len(b)-uncounted || int(binary.BigEndian.Uint16(b[ip+4:])) != len(b)-ip {
		return nil
	}
	for rest := b[headers:]; len(rest) > 0; {
		if len(rest) < echoHeader {
			return nil
		}
		size := int(binary.BigEndian.Uint16(rest[sizeAt:]))
		if size < headers+echoHeader || size > headers+len(rest) {
			return nil
		}
		single := slices.Concat(b[:headers], rest[:size-headers])
		binary.BigEndian.PutUint16(single[lengthAt:], uint16(size-uncounted))
		binary.BigEndian.PutUint16(single[ip+4:], uint16(size-ip))
		packets, rest = append(packets, single), rest[size-headers:]
	}
	return packets
}

//go:build linux

package podshaper

import (
	"math/rand/v2"
	"slices"
	"testing"
)

var udp4 = []byte{0x45, 0, 0x05, 0xdc, 0, 0, 0x20, 0, 64, 17, 0, 0, 10, 0, 0, 1, 10, 0, 0, 2, 0, 53, 0x80, 0, 0, 0, 0, 0}

func TestOnlyTheFirstFragmentHasPorts(t *testing.T) {
	h, ok := parseHeader(udp4)
	if !ok || h.from.String() != "10.0.0.1:53" || h.to.String() != "10.0.0.2:32768" {
		t.Errorf("first fragment: %+v, %v", h, ok)
	}
	later := slices.Clone(udp4)
	later[7] = 185
	if h, ok := parseHeader(later); !ok || h.protocol != 0 || h.from.String() != "10.0.0.1:0" {
		t.Errorf("later fragment: %+v, %v", h, ok)
	}
}

func message() []byte {
	attributes := appendAttribute(appendAttribute(nil, attrPacketHeader, []byte{0, 0, 0, 7, 8, 0, 0}), attrPayload, udp4)
	return append(appendHeaders(nil, 3, msgPacket, 0, len(attributes)), attributes...)
}

func checkMessage(t *testing.T, b []byte) {
	p, _ := parseMessage(b)
	if h, ok := parseHeader(p.head); ok && (h.from.Addr().Is4() != h.to.Addr().Is4() || h.protocol == 0 && h.from.Port() != 0) {
		t.Errorf("% x gave %+v", b, h)
	}
}

func TestDamagedMessages(t *testing.T) {
	if p, ok := parseMessage(message()); !ok || p.id != 3<<32|7 || p.size != len(udp4) || !slices.Equal(p.head, udp4) {
		t.Fatalf("intact message: %+v, %v", p, ok)
	}
	r := rand.New(rand.NewPCG(1, 2))
	for range 20_000 {
		b := message()
		b[r.IntN(len(b))] = byte(r.Uint32())
		checkMessage(t, b[:r.IntN(len(b)+1)])
	}
}

func FuzzMessage(f *testing.F) {
	f.Add(message())
	f.Fuzz(checkMessage)
}

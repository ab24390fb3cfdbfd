package smoketest

import (
	"encoding/binary"
	"net/netip"
	"slices"
	"testing"
)

func TestDatagramsThatAnOffloadHasJoinedAreTakenApart(t *testing.T) {
	for address, headers := range map[string]int{"10.128.0.1": 28, "fd00::1": 48} {
		from := netip.MustParseAddr(address)
		sent := []packet{{from: from, to: from.Next(), kind: kindProbe, size: 1420, seq: 1}, {from: from, to: from.Next(), kind: kindReply, size: smallEcho, seq: 2}}
		joined := slices.Concat(sent[0].bytes(testKey), sent[1].bytes(testKey)[headers:])
		for size := headers; size <= len(joined); size++ { // what is cut anywhere else is nothing
			udp := packet{from: from, to: from.Next(), size: size}.ipHeader(joined[:size])
			binary.BigEndian.PutUint16(udp[4:], uint16(len(udp)))
			var got []packet
			for _, b := range apart(joined[:size]) {
				p, err := parsePacket(b, testKey)
				if err != nil {
					t.Fatal(err)
				}
				got = append(got, p)
			}
			if want := map[int][]packet{1420: sent[:1], len(joined): sent}[size]; !slices.Equal(got, want) {
				t.Fatalf("%d bytes: got %+v, want %+v", size, got, want)
			}
		}
	}
}

package tcpreset

import (
	"net/netip"
	"testing"

	"gvisor.dev/gvisor/pkg/tcpip/header"
)

func FuzzParseACK(f *testing.F) {
	for _, pair := range [][2]string{{"10.0.0.1:1", "10.0.0.2:2"}, {"[fd00::1]:1", "[fd00::2]:2"}} {
		c := Connection{Outer: Ends{netip.MustParseAddrPort(pair[0]), netip.MustParseAddrPort(pair[1])}}
		for flags, want := range map[header.TCPFlags]bool{
			header.TCPFlagAck: true, header.TCPFlagSyn: false, header.TCPFlagAck | header.TCPFlagRst: false,
		} {
			packet := c.segment(flags, 7)
			if ends, _, ok := parseACK(packet); ok != want || ok && ends != c.Outer.Reversed() {
				f.Errorf("%v with %v: got %v, %v", c.Outer, flags, ends, ok)
			}
			for size := range packet {
				f.Add(packet[:size+1])
			}
		}
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		if ends, _, ok := parseACK(b); ok && (!ends.Local.Addr().IsValid() || len(b) < header.IPv4MinimumSize) {
			t.Errorf("%x gives %v", b, ends)
		}
	})
}

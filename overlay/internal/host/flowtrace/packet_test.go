package flowtrace

import (
	"encoding/binary"
	"net/netip"
	"slices"
	"testing"

	"github.com/planetmesh/planetmesh/overlay/internal/host/fw"
)

func TestEveryPacketOfAProbeIsRecognised(t *testing.T) {
	for _, ends := range [][2]string{{"10.1.0.2:0", "10.2.0.9:0"}, {"[fd01::2]:0", "[fd02::9]:0"}} {
		for protocol, kinds := range map[string][]Kind{"tcp": {Request, LargeRequest, Reply, Reset}, "udp": {Request, LargeRequest}, "icmp": {Request, LargeRequest}} {
			for _, kind := range kinds {
				probe := Probe{Protocol: protocol, Port: 53, Token: 0xffffffff}
				want := Packet{Kind: kind, From: netip.MustParseAddrPort(ends[0]), To: netip.MustParseAddrPort(ends[1])}
				if kind == LargeRequest {
					want.Size = 1420
				}
				b, is6 := probe.Build(want), want.To.Addr().Is6()
				if got := probe.parse(b); got.Kind != kind || got.From.Addr() != want.From.Addr() || got.To.Addr() != want.To.Addr() || got.Size != len(b) {
					t.Errorf("%s: built %+v, parsed %+v", protocol, want, got)
				}
				transport := b[map[bool]int{false: header4, true: header6}[is6]:]
				if !slices.ContainsFunc(probe.words(is6), func(w fw.Word) bool {
					return int(w.Offset)+4 <= len(transport) && binary.BigEndian.Uint32(transport[w.Offset:]) == w.Value
				}) {
					t.Errorf("%s: %+v has none of the probe's words", protocol, want)
				}
			}
		}
	}
}

func TestFramesOfAnyLengthAreRead(t *testing.T) {
	for _, protocol := range []string{"tcp", "udp", "icmp"} {
		probe := Probe{Protocol: protocol, Port: 53, Token: 7}
		for _, to := range []string{"10.2.0.9:0", "[fd02::9]:0"} {
			b := probe.Build(Packet{Kind: Request, From: netip.MustParseAddrPort(to), To: netip.MustParseAddrPort(to)})
			for n := range b {
				for _, arp := range []bool{false, true} {
					probe.record(new(Answers), Host{}, frame{arp: arp, data: b[:n:n]})
				}
				if got := probe.parse(b[:n:n]); n < header4+headerICMP && got.Kind != Other {
					t.Errorf("%d bytes are %+v", n, got)
				}
			}
		}
	}
}

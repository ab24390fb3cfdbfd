package router

import (
	"errors"
	"net/netip"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/checksum"
	"gvisor.dev/gvisor/pkg/tcpip/header"

	"github.com/planetmesh/planetmesh/overlay/internal/host/fw"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
)

// sendTest gives each flow a conntrack entry, and injects a reply on the overlay interface and a request on the LAN's
// interface. The reply comes first and makes the flow established, so every stateful firewall and the ACL accept both packets.
func sendTest(overlay string, flows []testFlow) error {
	var entries []hostnet.Flow
	var replies [][]byte
	requests := make(map[string][][]byte)
	for _, f := range flows {
		entry := hostnet.Flow{From: f.from, To: f.to, Timeout: transitPause}
		if f.mapped != f.from {
			entry.NATFrom = f.mapped.Addr()
		}
		entries = append(entries, entry)
		replies = append(replies, udpPacket(f.to, f.mapped, fw.TestInbound))
		requests[f.lan] = append(requests[f.lan], udpPacket(f.from, f.to, fw.TestOutbound))
	}
	alwaysReplace := func(hostnet.Flow, bool) bool { return true }
	table := hostnet.Conntrack{Replaces: alwaysReplace}
	if err := table.Add(entries); err != nil {
		return err
	}
	err := inject(overlay, replies)
	for lan, packets := range requests {
		err = errors.Join(err, inject(lan, packets))
	}
	return err
}

// inject makes the kernel receive packets as if they had arrived on an interface.
func inject(link string, packets [][]byte) error {
	i, err := hostnet.Inject(link, hostnet.MAC{})
	if err != nil {
		return err
	}
	for _, p := range packets {
		err = errors.Join(err, i.Send(p))
	}
	return errors.Join(err, i.Close())
}

func udpPacket(from, to netip.AddrPort, payload string) []byte {
	const hopLimit = 64
	source := tcpip.AddrFromSlice(from.Addr().AsSlice())
	destination := tcpip.AddrFromSlice(to.Addr().AsSlice())
	udp := header.UDP(append(make([]byte, header.UDPMinimumSize), payload...))
	size := uint16(len(udp))
	udp.Encode(&header.UDPFields{SrcPort: from.Port(), DstPort: to.Port(), Length: size})
	udp.SetChecksum(^checksum.Checksum(udp, header.PseudoHeaderChecksum(header.UDPProtocolNumber, source, destination, size)))
	if from.Addr().Is6() {
		ip := make(header.IPv6, header.IPv6MinimumSize)
		ip.Encode(&header.IPv6Fields{
			PayloadLength:     size,
			TransportProtocol: header.UDPProtocolNumber,
			HopLimit:          hopLimit,
			SrcAddr:           source,
			DstAddr:           destination,
		})
		return append(ip, udp...)
	}
	ip := make(header.IPv4, header.IPv4MinimumSize)
	ip.Encode(&header.IPv4Fields{
		TotalLength: header.IPv4MinimumSize + size,
		Protocol:    uint8(header.UDPProtocolNumber),
		TTL:         hopLimit,
		SrcAddr:     source,
		DstAddr:     destination,
	})
	ip.SetChecksum(^ip.CalculateChecksum())
	return append(ip, udp...)
}

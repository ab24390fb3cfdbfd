package probe

import (
	"context"
	"encoding/binary"
	"net"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

// The timing of findDuplicates. It probes as in RFC 5227, section 2.1.1, but faster, because the address has been in use
// for a long time.
const (
	arpProbes = 3
	arpGap    = 100 * time.Millisecond // between two probes
	arpWait   = 400 * time.Millisecond // the additional wait for late replies
)

// maxClaims limits the ARP packets of other machines that findDuplicates records.
const maxClaims = 8

// findDuplicates sends ARP probes, and returns the hardware addresses of other machines on the link that claim addr.
// It returns nil for IPv6, where the kernel detects duplicates when an address is added. It also returns nil if it cannot
// send probes, for example without the permission to open a packet socket.
func findDuplicates(ctx context.Context, addr netip.Addr) []string {
	if !addr.Is4() || addr.IsLoopback() || addr.IsUnspecified() {
		return nil
	}
	link, err := linkOf(addr)
	if err != nil || len(link.HardwareAddr) != 6 {
		return nil
	}
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, int(networkOrder(unix.ETH_P_ARP)))
	if err != nil {
		return nil
	}
	defer unix.Close(fd)
	own := &unix.SockaddrLinklayer{Protocol: networkOrder(unix.ETH_P_ARP), Ifindex: link.Index}
	gap := unix.NsecToTimeval(int64(arpGap))
	if unix.Bind(fd, own) != nil || unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &gap) != nil {
		return nil
	}
	broadcast := *own
	broadcast.Halen = 6
	copy(broadcast.Addr[:], net.HardwareAddr{0xff, 0xff, 0xff, 0xff, 0xff, 0xff})
	var found []string
	began, sent := time.Now(), 0
	// One loop both sends a probe every arpGap and collects the replies. A receive blocks for at most arpGap.
	for time.Since(began) < arpProbes*arpGap+arpWait && ctx.Err() == nil {
		if sent < arpProbes && time.Since(began) >= time.Duration(sent)*arpGap {
			unix.Sendto(fd, arpProbe(link.HardwareAddr, addr), 0, &broadcast) //nolint:errcheck // the next may pass
			sent++
		}
		buf := make([]byte, 128)
		n, _, err := unix.Recvfrom(fd, buf, 0)
		if err != nil {
			continue // No packet has arrived within arpGap.
		}
		hardware := arpOwner(buf[:n], addr)
		claimedByOther := hardware != nil && !slices.Equal(hardware, link.HardwareAddr)
		if claimedByOther && len(found) < maxClaims {
			found = append(found, hardware.String())
		}
	}
	slices.Sort(found)
	return slices.Compact(found)
}

// arpProbe returns an ARP probe for addr. Its sender address is zero, so that no ARP cache changes (RFC 5227).
func arpProbe(hardware net.HardwareAddr, addr netip.Addr) []byte {
	b := []byte{0, 1, 8, 0, 6, 4, 0, 1} // Ethernet, IPv4, lengths, request
	b = append(b, hardware...)          // sender hardware address
	b = append(b, 0, 0, 0, 0)           // sender IP address
	b = append(b, 0, 0, 0, 0, 0, 0)     // target hardware address
	return append(b, addr.AsSlice()...) // target IP address
}

// arpOwner returns the sender hardware address of an ARP packet whose sender IP address is addr, and otherwise nil.
// The packet has 28 bytes: the header that arpProbe shows, the sender's hardware address at offset 8, and the sender's IP
// address at offset 14.
func arpOwner(b []byte, addr netip.Addr) net.HardwareAddr {
	if len(b) < 28 || !slices.Equal(b[:6], []byte{0, 1, 8, 0, 6, 4}) || !slices.Equal(b[14:18], addr.AsSlice()) {
		return nil
	}
	return slices.Clone(net.HardwareAddr(b[8:14]))
}

// networkOrder converts n to network byte order, like htons(3).
func networkOrder(n uint16) uint16 {
	return binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, n))
}

package tunif

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"
)

// maxBatch exceeds the number of segments of every flow here.
const maxBatch = 128

// flow is a packet of the kernel that stands for many.
type flow struct {
	v6, tcp          bool
	options, payload int
	segment          int
}

// frame is the flow as the kernel hands it over: a header, and a packet whose
// checksum is that of its pseudo header.
func (f flow) frame(r *rand.Rand) []byte {
	ip, transport, protocol, checksum := ipv4Header, udpHeader, byte(unix.IPPROTO_UDP), udpChecksum
	h := vnetHeader{flags: unix.VIRTIO_NET_HDR_F_NEEDS_CSUM, kind: unix.VIRTIO_NET_HDR_GSO_UDP_L4, segment: uint16(f.segment)}
	if f.tcp {
		transport, protocol, checksum = tcpHeader+f.options, unix.IPPROTO_TCP, tcpChecksum
		h.kind = unix.VIRTIO_NET_HDR_GSO_TCPV4
	}
	if f.v6 {
		ip = ipv6Header
		if f.tcp {
			h.kind = unix.VIRTIO_NET_HDR_GSO_TCPV6
		}
	}
	if f.payload <= f.segment {
		h.kind, h.segment = unix.VIRTIO_NET_HDR_GSO_NONE, 0
	} else {
		h.headers = uint16(ip + transport)
	}
	h.sumStart, h.sumOffset = uint16(ip), uint16(checksum)
	b := make([]byte, ip+transport+f.payload)
	for i := range b {
		b[i] = byte(r.Uint32())
	}
	if f.v6 {
		b[0], b[6] = 6<<4, protocol
		binary.BigEndian.PutUint16(b[4:], uint16(len(b)-ip))
	} else {
		b[0], b[6], b[7], b[9] = 4<<4|5, 0x40, 0, protocol
		binary.BigEndian.PutUint16(b[2:], uint16(len(b)))
		b[10], b[11] = 0, 0
		binary.BigEndian.PutUint16(b[10:], ^words(b[:ip]))
	}
	t := b[ip:]
	if f.tcp {
		t[12], t[tcpFlags] = byte(transport/4)<<4, flagAck|flagPush
	} else {
		binary.BigEndian.PutUint16(t[4:], uint16(len(t)))
	}
	binary.BigEndian.PutUint16(t[checksum:], words(imagined(b, ip, protocol)))
	return append(unsafe.Slice((*byte)(unsafe.Pointer(&h)), HeaderSize), b...)
}

// words adds up as RFC 1071 says it, one word after the other.
func words(b []byte) uint16 {
	var sum uint32
	for i := 0; i < len(b); i += 2 {
		sum += uint32(b[i]) << 8
		if i+1 < len(b) {
			sum += uint32(b[i+1])
		}
	}
	for sum > 0xffff {
		sum = sum>>16 + sum&0xffff
	}
	return uint16(sum)
}

// imagined is the pseudo header of a packet.
func imagined(b []byte, ip int, protocol byte) []byte {
	length := len(b) - ip
	addresses := b[12:20]
	if ip == ipv6Header {
		addresses = b[8:40]
	}
	return append(slices.Clone(addresses), 0, protocol, byte(length>>8), byte(length))
}

// intactPacket reports whether lengths and checksums of a packet are right.
func intactPacket(b []byte, ip int, protocol byte) error {
	if ip == ipv4Header && (int(binary.BigEndian.Uint16(b[2:])) != len(b) || words(b[:ip]) != 0xffff) {
		return fmt.Errorf("ipv4 header %x of %d bytes", b[:ip], len(b))
	}
	if ip == ipv6Header && int(binary.BigEndian.Uint16(b[4:])) != len(b)-ip {
		return fmt.Errorf("ipv6 header %x of %d bytes", b[:ip], len(b))
	}
	if protocol == unix.IPPROTO_UDP && int(binary.BigEndian.Uint16(b[ip+4:])) != len(b)-ip {
		return fmt.Errorf("udp header %x of %d bytes", b[ip:ip+8], len(b)-ip)
	}
	if got := words(append(imagined(b, ip, protocol), b[ip:]...)); got != 0xffff {
		return fmt.Errorf("checksum is wrong by %x", got)
	}
	return nil
}

// flows are all kinds, with sizes that end in odd places.
func flows(r *rand.Rand) (out []flow) {
	for _, v6 := range []bool{false, true} {
		for _, tcp := range []bool{false, true} {
			for _, segments := range []int{1, 2, 3, 40} {
				segment := 1 + r.IntN(1400)
				f := flow{v6: v6, tcp: tcp, segment: segment, payload: segment*(segments-1) + 1 + r.IntN(segment)}
				if tcp {
					f.options = r.IntN(4) * 4
				}
				out = append(out, f)
			}
		}
	}
	return out
}

// cutAll returns up to most segments of a packet with its virtio header.
func cutAll(read []byte, most int) (parts [][]byte) {
	layout, ok := ParseGSO(read)
	if !ok {
		return nil
	}
	packet := read[HeaderSize:]
	for i := range min(layout.Segments(packet), most) {
		parts = append(parts, make([]byte, layout.SegmentSize(packet, i)))
		layout.CopySegment(parts[i], packet, i)
	}
	return parts
}

// join joins packets as long as that goes, and returns what is written.
func join(parts [][]byte) (frame []byte, n int) {
	var w groPacket
	n = 1
	if w.begin(parts[0], true) {
		for n < len(parts) && w.add(parts[0], parts[n]) {
			n++
		}
	}
	w.end(parts[0], n)
	for _, p := range w.pieces {
		frame = append(frame, unsafe.Slice(p.Base, p.Len)...)
	}
	return frame, n
}

// What the kernel hands over arrives as it was at the other side, although every
// packet on the way is whole.
func TestFlowsAreCutAndJoined(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	for range 20 {
		for _, f := range flows(r) {
			frame := f.frame(r)
			want := slices.Clone(frame)
			parts := cutAll(frame, maxBatch)
			if n := (f.payload + f.segment - 1) / f.segment; len(parts) != n {
				t.Fatalf("%+v: %d parts, want %d", f, len(parts), n)
			}
			ip, protocol := ipv4Header, byte(unix.IPPROTO_UDP)
			if f.v6 {
				ip = ipv6Header
			}
			if f.tcp {
				protocol = unix.IPPROTO_TCP
			}
			for i, p := range parts {
				if err := intactPacket(p, ip, protocol); err != nil {
					t.Fatalf("%+v: part %d: %v", f, i, err)
				}
			}
			if len(parts) == 1 {
				continue // is written as it is
			}
			got, n := join(parts)
			if n != len(parts) || !bytes.Equal(got, want) {
				t.Fatalf("%+v: %d of %d parts were joined, equal: %v\n%x\n%x", f, n, len(parts), bytes.Equal(got, want), got[:80], want[:80])
			}
		}
	}
}

// The segments before and after a run belong to other goroutines.
func TestCutInPlaceEqualsCutAndKeepsOtherSegments(t *testing.T) {
	r := rand.New(rand.NewPCG(5, 6))
	inPlace := 0
	for range 50 {
		for _, f := range flows(r) {
			frame := f.frame(r)
			want := cutAll(frame, maxBatch)
			layout, _ := ParseGSO(frame)
			first := r.IntN(len(want))
			last := first + r.IntN(len(want)-first)
			for i := first + 1; i <= last; i++ {
				got := layout.CutInPlace(frame[HeaderSize:], i)
				if got == nil {
					continue
				}
				inPlace++
				if !bytes.Equal(got, want[i]) {
					t.Fatalf("%+v: segment %d differs", f, i)
				}
			}
			for i, got := range cutAll(frame, maxBatch) {
				if (i < first || i > last) && !bytes.Equal(got, want[i]) {
					t.Fatalf("%+v: the run from %d to %d has changed segment %d", f, first, last, i)
				}
			}
		}
	}
	if inPlace == 0 {
		t.Error("no segment was cut in place")
	}
}

// Two packets of a flow are joined only if nothing in them says otherwise.
func TestWhatDiffersIsNotJoined(t *testing.T) {
	r := rand.New(rand.NewPCG(3, 4))
	for _, f := range []flow{
		{tcp: true, options: 12, segment: 100, payload: 200}, {tcp: true, v6: true, segment: 100, payload: 200},
		{segment: 100, payload: 200}, {v6: true, segment: 100, payload: 200},
	} {
		parts := cutAll(f.frame(r), 10)
		if _, n := join([][]byte{slices.Clone(parts[0]), parts[1]}); n != 2 {
			t.Fatalf("%+v: parts are not joined", f)
		}
		for at := range parts[1] {
			for which := range parts {
				bad := [][]byte{slices.Clone(parts[0]), slices.Clone(parts[1])}
				bad[which][at] ^= 0x04
				free := !f.v6 && (at == 4 || at == 5 || at == 10 || at == 11) // number and checksum of IPv4, which are made anew
				if frame, n := join(bad); n != 1 && !free {
					t.Errorf("%+v: byte %d of packet %d differs, and they are joined: %x", f, at, which, frame[:60])
				}
			}
		}
		short := cutAll(flow{v6: f.v6, tcp: f.tcp, options: f.options, segment: 100, payload: 150}.frame(r), 10)
		if _, n := join([][]byte{short[0], append(short[1], 0, 0)}); n != 1 {
			t.Errorf("%+v: the padding after a packet is joined as payload", f)
		}
		if _, n := join([][]byte{parts[1], parts[0]}); n != 1 && f.tcp {
			t.Errorf("%+v: joined in the wrong order", f)
		}
	}
}

func FuzzSplit(f *testing.F) {
	r := rand.New(rand.NewPCG(5, 6))
	for _, one := range flows(r) {
		f.Add(one.frame(r))
	}
	f.Fuzz(func(t *testing.T, frame []byte) {
		if len(frame) > HeaderSize+maxPacket {
			return
		}
		size := 0
		for _, p := range cutAll(frame, 100) {
			size += len(p)
		}
		if size > 100*maxPacket {
			t.Errorf("%d bytes became %d", len(frame), size)
		}
	})
}

// FuzzJoin writes what a peer may send: the kernel gets no more than that.
func FuzzJoin(f *testing.F) {
	r := rand.New(rand.NewPCG(7, 8))
	for _, one := range flows(r) {
		parts := cutAll(one.frame(r), 10)
		f.Add(parts[0], parts[len(parts)-1])
	}
	f.Fuzz(func(t *testing.T, a, b []byte) {
		if frame, _ := join([][]byte{slices.Clone(a), b}); len(frame) > HeaderSize+len(a)+len(b) {
			t.Errorf("%d and %d bytes became %d", len(a), len(b), len(frame))
		}
	})
}

package wgfast

// divert calls take for each segment of frames. It appends the segments that take declines to kept, each in a frame
// of its own, and frees the original frames.
func divert(kept, frames []*frame, take func([]byte) bool) []*frame {
	for _, f := range frames {
		for i := range f.segments() {
			segment := newFrame(f.segmentSize(i))
			f.copySegment(segment.packet, i)
			if take(segment.packet) {
				segment.free()
			} else {
				kept = append(kept, segment)
			}
		}
		f.free()
	}
	clear(frames)
	return kept
}

// Divert makes the device call take for every packet from the interface. If take reports true, the device does not
// send the packet. take must not keep the slice. Divert(nil) ends the diversion.
func (d *Device) Divert(take *func(packet []byte) bool) { d.take.Store(take) }

// Sender returns a function that sends copies of packets and bypasses Divert. The function is not safe for
// concurrent use.
func (d *Device) Sender() func(packets [][]byte) {
	var frames []*frame
	return func(packets [][]byte) {
		frames = frames[:0]
		for _, b := range packets {
			frames = append(frames, frameOf(b))
		}
		d.sender.inject(frames)
		clear(frames)
	}
}

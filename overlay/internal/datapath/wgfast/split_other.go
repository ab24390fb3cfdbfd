//go:build !linux

package wgfast

func newFrameSource(d *Device) frameSource {
	return newDeviceSource(d)
}

// finish has nothing to do: only Linux hands over incomplete packets.
func (*frame) finish([]byte, int) {}

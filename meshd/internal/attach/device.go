package attach

import (
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/openvpn"
)

// shapedDevice is an interface whose packets pass the queues of the mesh before they enter the tunnel.
type shapedDevice struct {
	openvpn.Device
	read core.ReadFunc // reads from Device, through Config.Shape if that is set; the offset is always 0
	name string        // the name of the interface, as the kernel has chosen it
}

// openDevice makes the interface of an OpenVPN entry.
func (s *Set) openDevice(o *conf.OpenVPN) (*shapedDevice, error) {
	d, err := s.createDevice(o)
	if err != nil {
		return nil, err
	}
	read := func(bufs [][]byte, sizes []int, _ int) (int, error) { return d.ReadPackets(bufs, sizes) }
	if s.cfg.Shape != nil {
		read = s.cfg.Shape(read)
	}
	name := o.Device
	if named, ok := d.(interface{ Name() string }); ok {
		name = named.Name()
	}
	return &shapedDevice{d, read, name}, nil
}

// Batch implements openvpn.Batcher.
func (d *shapedDevice) Batch() (packets, size int) {
	if b, ok := d.Device.(openvpn.Batcher); ok {
		return b.Batch()
	}
	return 64, 0 // the default of an endpoint
}

// ReadPackets implements openvpn.Device.
func (d *shapedDevice) ReadPackets(bufs [][]byte, sizes []int) (int, error) {
	return d.read(bufs, sizes, 0)
}

package openvpn

import "fmt"

// Device is the plaintext side of an endpoint: a TUN, a network stack, a channel. Its packets are
// whole IPv4 or IPv6 packets without a link-layer header.
type Device interface {
	// ReadPackets blocks until there is at least one packet for the peer, stores
	// packets in bufs one each, their lengths in sizes, and returns how many. Each
	// buf has the configured MTU and some slack. An error that is not net.ErrClosed
	// ends the endpoint. One goroutine calls it.
	ReadPackets(bufs [][]byte, sizes []int) (int, error)
	// WritePackets delivers packets from the peer. It must not keep them, and several goroutines may call it.
	// An error ends the endpoint. If the device refuses single packets, the device itself counts them.
	WritePackets(packets [][]byte) error
	// Close makes a blocked ReadPackets return. The endpoint calls it once.
	Close() error
}

// Batcher is a Device that gives many or large packets at once, as a [TUN] with
// offload does.
type Batcher interface {
	Device
	// Batch returns the number and the size in bytes of the bufs that ReadPackets needs. The size may exceed the MTU,
	// but packets above the MTU are still dropped.
	Batch() (packets, size int)
}

// deviceBatch is how many inner packets are read at once from a Device that is no Batcher.
const deviceBatch = 64

// readBatches passes the packets of a device to forward until the device fails. It drops and counts packets above mtu.
func readBatches(d Device, mtu int, count *counters, forward func(packets [][]byte)) error {
	batch, size := deviceBatch, mtu+mtuSlack
	if b, ok := d.(Batcher); ok {
		wantedBatch, wantedSize := b.Batch()
		batch = max(wantedBatch, 1)
		size = max(size, wantedSize)
	}
	bufs, sizes := make([][]byte, batch), make([]int, batch)
	for i := range bufs {
		bufs[i] = make([]byte, size)
	}
	packets := make([][]byte, 0, batch)
	for {
		n, err := d.ReadPackets(bufs, sizes)
		if err != nil {
			return fmt.Errorf("read device: %w", err)
		}
		packets = packets[:0]
		for i := range n {
			if sizes[i] > mtu {
				count.dropped[ReasonOversize].Add(1)
				continue
			}
			packets = append(packets, bufs[i][:sizes[i]])
		}
		forward(packets)
	}
}

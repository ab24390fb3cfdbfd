//go:build linux

package main

import (
	"errors"
	"fmt"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/lab/netlab"
)

// delay is a TUN interface that returns each packet to the kernel after a fixed time. Like netem, which
// not every kernel has, it keeps GSO packets whole. The links of netlab segment them, and need both CPUs
// of a small machine for 1 Gbit/s.
type delay struct {
	tun     *os.File
	packets chan delayed
	spare   chan []byte // blocks whose packets have left
	done    sync.WaitGroup

	readErr, writeErr error
}

type delayed struct {
	data  []byte // with its virtio header
	due   time.Time
	block []byte // the memory that is free after this packet, or nil
}

const (
	delayPackets = 1 << 16 // in flight: full packets of 1 Gbit/s for maxRTT/2
	maxRTT       = time.Second
	blockSize    = 1 << 20
	largestGSO   = 1<<16 + 10 // with struct virtio_net_hdr
)

// startDelay creates the interface on a host. Its goroutines end in close.
func startDelay(h *netlab.Host, name string, by time.Duration) (*delay, error) {
	d := &delay{packets: make(chan delayed, delayPackets), spare: make(chan []byte, 128)}
	if err := h.Do(func() (err error) { d.tun, err = openTUN(name); return err }); err != nil {
		return nil, fmt.Errorf("create %s with UDP segmentation offload (Linux 6.2): %w", name, err)
	}
	d.done.Go(func() { d.readErr = d.read(by) })
	d.done.Go(func() { d.writeErr = d.write() })
	return d, nil
}

func openTUN(name string) (*os.File, error) {
	request, err := unix.NewIfreq(name)
	if err != nil {
		return nil, err
	}
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil, err
	}
	request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI | unix.IFF_VNET_HDR)
	if err = unix.IoctlIfreq(fd, unix.TUNSETIFF, request); err == nil {
		err = unix.IoctlSetInt(fd, unix.TUNSETOFFLOAD, unix.TUN_F_CSUM|unix.TUN_F_TSO4|unix.TUN_F_TSO6|unix.TUN_F_USO4|unix.TUN_F_USO6)
	}
	if err != nil {
		return nil, errors.Join(err, unix.Close(fd))
	}
	return os.NewFile(uintptr(fd), name), nil
}

// read puts packets one behind the other into blocks.
func (d *delay) read(by time.Duration) error {
	defer close(d.packets)
	for {
		var block []byte
		select {
		case block = <-d.spare:
		default:
			block = make([]byte, blockSize)
		}
		for rest := block; len(rest) >= largestGSO; {
			n, err := d.tun.Read(rest)
			if err != nil {
				return err
			}
			p := delayed{data: rest[:n], due: time.Now().Add(by)}
			if rest = rest[n:]; len(rest) < largestGSO {
				p.block = block
			}
			d.packets <- p
		}
	}
}

// write returns the first error, after the last packet.
func (d *delay) write() (err error) {
	for p := range d.packets {
		if err != nil {
			continue
		}
		time.Sleep(time.Until(p.due))
		_, err = d.tun.Write(p.data)
		if p.block != nil && len(d.spare) < cap(d.spare) {
			d.spare <- p.block
		}
	}
	return err
}

// close removes the interface. The error says if the delay had stopped before.
func (d *delay) close() error {
	err := d.tun.Close()
	d.done.Wait()
	for _, e := range []error{d.readErr, d.writeErr} {
		if !errors.Is(e, os.ErrClosed) {
			err = errors.Join(err, e)
		}
	}
	return err
}

package openvpn

import (
	"errors"
	"fmt"
	"net"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/tun"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/tunif"
)

// TUN is a kernel network interface, created by [OpenTUN]. Its methods are safe for concurrent use.
//
// With offloads the kernel reads and writes up to 64 KiB of one flow at once; TUN segments and
// coalesces them.
type TUN struct {
	dev  *tunif.Packets
	raw  syscall.RawConn
	name string
}

var _ Batcher = (*TUN)(nil)

const (
	// cloneDevice is opened to get a TUN interface (Documentation/networking/tuntap.rst
	// of Linux).
	cloneDevice = "/dev/net/tun"
	// tunBatch is more than the number of packets in 64 KiB, at the smallest segment size that senders use (536 bytes,
	// RFC 9293).
	tunBatch = 128
	// tunPacket is the size of the largest IP packet, which coalesced packets may reach.
	tunPacket = 65535
)

// OpenTUN creates a network interface with that MTU in bytes, which is deleted when it is closed. It
// is down and has no addresses; the caller configures those and the routes. It refuses a name that is
// in use.
//
// An Endpoint with a TUN should have the same MTU in its Config, and the MSS of forwarded TCP should
// be clamped, as routers do.
//
// Errors are those of the kernel; errors.Is finds os.ErrNotExist (no tun driver), os.ErrPermission and
// os.ErrExist. On platforms other than Linux it returns errors.ErrUnsupported.
func OpenTUN(name string, mtu int) (*TUN, error) {
	fail := func(err error) (*TUN, error) { return nil, fmt.Errorf("open tun %s: %w", name, err) }
	if mtu < minMTU || mtu > maxMTU {
		return fail(fmt.Errorf("mtu %d is not between %d and %d", mtu, minMTU, maxMTU))
	}
	fd, err := unix.Open(cloneDevice, unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	if err != nil {
		return fail(fmt.Errorf("%s: %w", cloneDevice, err))
	}
	if err := createTUN(fd, name); err != nil {
		return fail(errors.Join(err, unix.Close(fd)))
	}
	t, err := newTUN(fd, mtu)
	if err != nil {
		return fail(err)
	}
	return t, nil
}

// newTUN takes over the descriptor of an interface, and sets its MTU.
func newTUN(fd, mtu int) (*TUN, error) {
	// Link up and down events are not needed here.
	dev, given, err := tun.CreateUnmonitoredTUNFromFD(fd)
	if err != nil {
		return nil, err // an os.File owns the descriptor, so it is not closed here
	}
	if err := setMTU(given, mtu); err != nil {
		return nil, errors.Join(err, dev.Close())
	}
	packets, err := tunif.NewPackets(dev)
	if err != nil {
		return nil, errors.Join(err, dev.Close())
	}
	return &TUN{dev: packets, raw: tunif.RawConn(dev), name: given}, nil
}

// Reopen returns a further Device for the same interface, and sets the MTU of that interface. The interface keeps its
// addresses and routes until all its Devices are closed, so a new endpoint can follow one that has ended.
func (t *TUN) Reopen(mtu int) (Device, error) {
	var fd int
	var err error
	if closed := t.raw.Control(func(old uintptr) { fd, err = unix.FcntlInt(old, unix.F_DUPFD_CLOEXEC, 0) }); closed != nil {
		err = closed
	}
	var next *TUN
	if err == nil {
		next, err = newTUN(fd, mtu)
	}
	if err != nil {
		return nil, fmt.Errorf("reopen tun %s: %w", t.name, err)
	}
	return next, nil
}

// createTUN makes the interface. IFF_VNET_HDR lets the kernel hand over many
// segments of a flow as one packet.
func createTUN(fd int, name string) error {
	request, err := unix.NewIfreq(name)
	if err != nil {
		return err
	}
	request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI | unix.IFF_VNET_HDR | unix.IFF_TUN_EXCL)
	switch err := unix.IoctlIfreq(fd, unix.TUNSETIFF, request); {
	case errors.Is(err, unix.EBUSY):
		return os.ErrExist
	default:
		return err
	}
}

// setMTU sets the MTU of an interface.
func setMTU(name string, mtu int) error {
	request, err := unix.NewIfreq(name)
	if err != nil {
		return err
	}
	request.SetUint32(uint32(mtu))
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	err = unix.IoctlIfreq(fd, unix.SIOCSIFMTU, request)
	if err != nil {
		err = fmt.Errorf("set mtu %d: %w", mtu, err)
	}
	return errors.Join(err, unix.Close(fd))
}

// Name returns the name of the interface. If the name given to OpenTUN was empty or had %d, the kernel has chosen the name.
func (t *TUN) Name() string { return t.name }

// Refused returns the number of the peer's packets that the kernel has refused, for example because the interface was
// down, plus the number of the kernel's packets that could not be read.
func (t *TUN) Refused() uint64 { return t.dev.Refused() }

// Batch returns what ReadPackets needs to hold everything that one read gives.
func (t *TUN) Batch() (packets, size int) { return tunBatch, tunPacket }

// ReadPackets waits for packets of the kernel.
func (t *TUN) ReadPackets(bufs [][]byte, sizes []int) (int, error) {
	n, err := t.dev.Read(bufs, sizes)
	if errors.Is(err, os.ErrClosed) {
		return 0, net.ErrClosed
	}
	return n, err
}

// WritePackets gives packets to the kernel, coalescing those of one flow.
func (t *TUN) WritePackets(packets [][]byte) error {
	if errors.Is(t.dev.Write(packets), os.ErrClosed) {
		return net.ErrClosed
	}
	return nil
}

// Close removes the interface, unless [TUN.Reopen] has made another Device for it, and makes a blocked ReadPackets return.
// It is idempotent.
func (t *TUN) Close() error { return t.dev.Close() }

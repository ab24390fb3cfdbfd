package wgdev

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/tun"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/tunif"
	"github.com/planetmesh/planetmesh/overlay/internal/support/fdset"
)

// cloneDevice is opened to get a TUN interface
// (Documentation/networking/tuntap.rst of Linux).
const cloneDevice = "/dev/net/tun"

const (
	// iffBackpressure makes a full TUN ring stop the interface's qdisc instead of dropping packets: IFF_BACKPRESSURE of
	// include/uapi/linux/if_tun.h, since Linux 7.3. Older kernels ignore it. The ring is the queue of the packets that this
	// process has yet to read.
	iffBackpressure = 0x0080
	// shortRing is the length of the ring on a kernel with iffBackpressure. The qdisc holds as many packets again, so
	// together they absorb the same burst as the default ring of 500 packets.
	shortRing = 256
)

// hasBackpressure reports whether the kernel supports iffBackpressure.
func hasBackpressure(fd int) bool {
	features, err := unix.IoctlGetUint32(fd, unix.TUNGETFEATURES)
	return err == nil && features&iffBackpressure != 0
}

// openTUN creates a network interface that is deleted when it is closed. It refuses a name that is in
// use, also by a persistent TUN interface, which could not be restored afterwards.
func openTUN(name string, mtu int) (tun.Device, error) { return openTUNFrom(nil, nil, name, mtu) }

// openTUNFrom is openTUN for a gateway that keeps its interface across a restart. It takes over the interface in files, if
// there is one. The driver gets no events of the interface until start is closed. Both arguments may be nil.
func openTUNFrom(files *fdset.Set, start <-chan struct{}, name string, mtu int) (tun.Device, error) {
	fd, err := inheritOrCloneTUN(files, name)
	if err != nil {
		return nil, err
	}
	shorten := hasBackpressure(fd)
	t, _, err := tun.CreateUnmonitoredTUNFromFD(fd)
	if err != nil {
		return nil, err // fd belongs to a file of the library, which closes it
	}
	if err := setMTU(name, mtu); err != nil {
		return nil, errors.Join(err, t.Close())
	}
	if shorten { // An error is ignored, because the default length works too.
		_, _ = interfaceIoctl(unix.SIOCSIFTXQLEN, name, func(r *unix.Ifreq) { r.SetUint32(shortRing) })
	}
	return withEvents(tunif.New(t), name, start), nil
}

// inheritOrCloneTUN returns the interface in files if it still exists under that name, or else adds a new one to files.
func inheritOrCloneTUN(files *fdset.Set, name string) (int, error) {
	if fd, err := files.Get(TUNFile); err == nil {
		var request unix.Ifreq
		if unix.IoctlIfreq(fd, unix.TUNGETIFF, &request) == nil && request.Name() == name {
			return fd, nil
		}
		_ = unix.Close(fd) // deleted or renamed since
	}
	// With IFF_VNET_HDR, the kernel hands over many segments of a flow as one packet.
	fd, err := cloneTUN(name, unix.IFF_VNET_HDR|iffBackpressure)
	if err != nil {
		return -1, err
	}
	if err := files.Put(TUNFile, fd); err != nil {
		return -1, errors.Join(err, unix.Close(fd))
	}
	return fd, nil
}

// cloneTUN returns the descriptor of a new interface.
func cloneTUN(name string, flags uint16) (int, error) {
	fd, err := unix.Open(cloneDevice, unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	if err != nil {
		return -1, cloneError(err)
	}
	if err := attach(fd, name, flags); err != nil {
		return -1, errors.Join(err, unix.Close(fd))
	}
	return fd, nil
}

// attach creates the interface, and attaches fd, an open clone device, to it. IFF_TUN_EXCL refuses an existing interface.
func attach(fd int, name string, flags uint16) error {
	request, err := unix.NewIfreq(name)
	if err != nil {
		return err
	}
	request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI | unix.IFF_TUN_EXCL | flags)
	switch err := unix.IoctlIfreq(fd, unix.TUNSETIFF, request); {
	case err == nil:
		return nil
	case errors.Is(err, os.ErrPermission):
		return fmt.Errorf("create: %w: no permission to change the network: CAP_NET_ADMIN is missing; run as root or give the program that capability", err)
	case errors.Is(err, unix.EBUSY):
		return fmt.Errorf("create: %w: an interface of that name exists; remove it or choose another name", os.ErrExist)
	default:
		return fmt.Errorf("create: %w", err)
	}
}

// cloneError says what to do about a clone device that cannot be opened.
func cloneError(err error) error {
	switch {
	case errors.Is(err, os.ErrNotExist):
		return fmt.Errorf("%s: %w: load the module with `modprobe tun`; in a container, hand the device in (--device %s)", cloneDevice, err, cloneDevice)
	case errors.Is(err, unix.ENODEV), errors.Is(err, unix.ENXIO):
		return fmt.Errorf("%s: %w: %w: the kernel has no tun driver loaded; `modprobe tun` on the host", cloneDevice, os.ErrNotExist, err)
	case errors.Is(err, os.ErrPermission):
		return fmt.Errorf("%s: %w: may not be opened; run as root, and in a container allow the device", cloneDevice, err)
	}
	return fmt.Errorf("%s: %w", cloneDevice, err)
}

func setMTU(name string, mtu int) error {
	_, err := interfaceIoctl(unix.SIOCSIFMTU, name, func(r *unix.Ifreq) { r.SetUint32(uint32(mtu)) })
	if err != nil {
		return fmt.Errorf("set mtu %d: %w", mtu, err)
	}
	return nil
}

// interfaceIoctl makes one of the requests of netdevice(7).
func interfaceIoctl(what uint, name string, fill func(*unix.Ifreq)) (*unix.Ifreq, error) {
	request, err := unix.NewIfreq(name)
	if err != nil {
		return nil, err
	}
	if fill != nil {
		fill(request)
	}
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	defer func() { _ = unix.Close(fd) }()
	return request, unix.IoctlIfreq(fd, what, request)
}

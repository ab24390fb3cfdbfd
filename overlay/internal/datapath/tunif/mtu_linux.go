package tunif

import (
	"fmt"

	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/tun"
)

// MTU implements tun.Device. NativeTun.MTU of wireguard-go loads the result from an unaligned address, which is SIGBUS on
// MIPS unless the kernel emulates the load.
func (d *Device) MTU() (int, error) {
	if _, native := d.Device.(*tun.NativeTun); !native {
		return d.Device.MTU()
	}
	name, err := d.Name()
	if err != nil {
		return 0, err
	}
	request, err := unix.NewIfreq(name)
	if err != nil {
		return 0, err
	}
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err == nil {
		err = unix.IoctlIfreq(fd, unix.SIOCGIFMTU, request)
		_ = unix.Close(fd)
	}
	if err != nil {
		return 0, fmt.Errorf("read the MTU of %s: %w", name, err)
	}
	return int(request.Uint32()), nil
}

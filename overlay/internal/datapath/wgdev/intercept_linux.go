package wgdev

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/overlay/internal/host/fw"
)

// interceptQueue is how many packets wait for this process: 60 ms at 1 Gbit/s.
const interceptQueue = 5000

// kernelInterceptor is the Interceptor of the kernel's WireGuard, whose packets do not pass through this process. It is a
// TUN interface through which nftables redirects the packets bound for the WireGuard interface (fw.Diversion). A packet
// that is written back to the TUN interface goes on to WireGuard. The interface and the rule end with the process, even
// if it is killed, and packets flow directly again.
type kernelInterceptor struct {
	*fw.Diversion
	file    *os.File
	reading sync.WaitGroup
}

// intercept creates the TUN interface of a kernelInterceptor, and starts to read it. Packets that take does not want
// are reinjected at once.
func (d *kernel) intercept(take takeFunc) (Interceptor, error) {
	wgInterface, err := net.InterfaceByName(d.name)
	if err != nil {
		return nil, err
	}
	tunName := fmt.Sprintf("pmimp%d", wgInterface.Index)
	fd, err := cloneTUN(tunName, 0) // without offloads: single packets with their checksums
	if err != nil {
		return nil, fmt.Errorf("interface %s: %w", tunName, err)
	}
	s := &kernelInterceptor{file: os.NewFile(uintptr(fd), tunName)}
	_, queueErr := interfaceIoctl(unix.SIOCSIFTXQLEN, tunName, func(r *unix.Ifreq) { r.SetUint32(interceptQueue) })
	_, upErr := interfaceIoctl(unix.SIOCSIFFLAGS, tunName, func(r *unix.Ifreq) { r.SetUint16(unix.IFF_UP | unix.IFF_NOARP) })
	tunInterface, err := net.InterfaceByName(tunName)
	err = errors.Join(err, queueErr, upErr, setMTU(tunName, d.mtu))
	if err == nil {
		s.Diversion, err = fw.NewDiversion(wgInterface, tunInterface)
	}
	if err != nil {
		return nil, errors.Join(err, s.file.Close())
	}
	s.reading.Go(func() { // ends with the file
		buf := make([]byte, 1<<16)
		for n, err := s.file.Read(buf); err == nil; n, err = s.file.Read(buf) {
			if !take(buf[:n]) {
				s.Send([][]byte{buf[:n]})
			}
		}
	})
	return s, nil
}

func (s *kernelInterceptor) Divert(to []netip.Prefix) error { return s.Set(to) }

func (s *kernelInterceptor) Send(packets [][]byte) {
	for _, b := range packets {
		_, _ = s.file.Write(b) // the interface counts what it drops
	}
}

func (s *kernelInterceptor) Close() error {
	defer s.reading.Wait()
	return errors.Join(s.Diversion.Close(), s.file.Close())
}

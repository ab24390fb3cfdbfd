//go:build !linux

package probe

import (
	"context"
	"errors"
	"net/netip"

	"golang.org/x/sys/unix"
)

// The agent runs on the hosts, which run Linux. A workstation only has to compile it.

func setProbeOptions(int, bool, bool) error { return errors.ErrUnsupported }

func openCapture(netip.AddrPort) (*capture, error) { return nil, errors.ErrUnsupported }

func (*datagram) applyControlMessage(unix.SocketControlMessage) {}

func pathMTU(netip.AddrPort) (int, error) { return 0, errors.ErrUnsupported }

func findDuplicates(context.Context, netip.Addr) []string { return nil }

func fdatasync(int) error { return errors.ErrUnsupported }

func bindToDevice(int, string) error { return errors.ErrUnsupported }

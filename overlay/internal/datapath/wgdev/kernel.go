package wgdev

import (
	"cmp"
	"errors"
	"log/slog"

	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// KernelConfig is what OpenKernel needs beyond Config.
type KernelConfig struct {
	// Owner distinguishes the gateways of a host, and is the same in every run of a gateway. After a crash, a gateway
	// therefore adopts its own interface and no other. Required.
	Owner string
}

// KernelDevice is a Device that the kernel's WireGuard drives.
type KernelDevice interface {
	Device
	// ListenPort is the UDP port of the kernel's own socket.
	ListenPort() uint16
	// KeepInterface makes Close leave the interface, which keeps forwarding until the next run adopts it.
	KeepInterface()
}

// OpenKernel opens a device on the kernel's WireGuard. Config is that of a TUN device. The kernel sends through a socket
// of its own, so only the method ParseEndpoint of Config.Bind is used. The device copies the validated paths to the
// kernel's endpoints at each Apply and each second. Root can read the private key with wg(8).
//
// If an earlier run of the same owner was killed, its interface is adopted with all sessions. Until
// the first Apply, Stats includes that run's peers; the first Apply removes those that it does not
// name.
//
// It returns configuration errors, errors.ErrUnsupported without WireGuard in the kernel,
// os.ErrPermission without CAP_NET_ADMIN, and os.ErrExist for an interface name that is in use.
func OpenKernel(c Config, k KernelConfig) (KernelDevice, error) {
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	err := c.validate()
	if c.Kind != meshtypes.DeviceTUN {
		err = errors.Join(err, errors.New("kind: want tun for the kernel's wireguard"))
	}
	if k.Owner == "" {
		err = errors.Join(err, errors.New("owner: want one"))
	}
	if err != nil {
		return nil, err
	}
	return openKernel(c, k, cmp.Or(c.MTU, DefaultMTU))
}

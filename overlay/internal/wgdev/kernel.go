package wgdev

import (
	"cmp"
	"errors"
	"log/slog"
)

// KernelConfig is what OpenKernel needs beyond Config.
type KernelConfig struct {
	// Owner tells the gateways of a host apart, and is the same in every run of one:
	// its interface is taken over after a crash, and nobody else's. Required.
	Owner string
}

// KernelDevice is a Device that the kernel's WireGuard drives.
type KernelDevice interface {
	Device
	// ListenPort is the UDP port of the kernel's own socket.
	ListenPort() uint16
}

// OpenKernel makes a device out of the kernel's WireGuard. Config is that of a TUN device;
// of its Bind only ParseEndpoint is used, and where endpoints lead is followed at each Apply
// and each second. The private key is part of what root can read with wg(8).
//
// If an earlier run of the same owner was killed, its interface is taken over with all
// sessions. Until the first Apply, Stats has the peers that it left; that Apply
// takes away those that it does not name.
//
// It returns what is wrong with the configuration, errors.ErrUnsupported without
// WireGuard in the kernel, os.ErrPermission without CAP_NET_ADMIN, and os.ErrExist for
// an interface name that is in use.
func OpenKernel(c Config, k KernelConfig) (KernelDevice, error) {
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	err := c.validate()
	if c.Kind != TUN {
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

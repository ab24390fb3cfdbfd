package router

import (
	"cmp"
	"errors"
	"fmt"

	"github.com/planetmesh/planetmesh/internal/diagnostics/inputerr"
	"github.com/planetmesh/planetmesh/overlay/internal/host/fw"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// DatapathConfig is what the choice of data path depends on.
type DatapathConfig struct {
	Want      meshtypes.Datapath
	Device    meshtypes.DeviceKind
	Interface string
	MTU       int
	Owner     string // the gateway's ID, which marks the interface as ours
	Virtual   bool   // the program supplies the socket
	Simulated bool   // a simulation supplies the device
	Shaping   bool   // the gateway shapes its traffic
	Inherited bool   // the TUN device of the previous process is taken over
}

// Datapath is the WireGuard implementation of this run.
type Datapath struct {
	Kind    meshtypes.Datapath // empty without a TUN device
	Why     string             // the reason for Kind
	Adopted bool               // the interface of the last run still exists, with its addresses and routes

	link, owner string // DatapathConfig.Interface and Owner, for Undo
}

// ChooseDatapath selects the kernel's WireGuard if that is wanted and supports the configuration, and creates its
// interface. Otherwise it deletes the interface that an earlier run may have left.
func ChooseDatapath(cfg DatapathConfig) (Datapath, error) {
	if cfg.Device != "tun" || cfg.Simulated {
		return NoDatapath(cfg)
	}
	d := Datapath{link: cfg.Interface, owner: cfg.Owner}
	d.Kind = meshtypes.DatapathUserspace
	whyNotKernel := errors.New("default") // nil once the kernel's interface exists
	d.Adopted = cfg.Inherited
	switch {
	case cfg.Want == meshtypes.DatapathUserspace: // the values above apply
	case cfg.Want == meshtypes.DatapathWireGuardGo:
		d.Kind = meshtypes.DatapathWireGuardGo
		whyNotKernel = errors.New("configured")
	case cfg.Inherited:
		whyNotKernel = errors.New("the TUN device of the previous process was taken over")
	default:
		d.Adopted, whyNotKernel = addKernelInterface(cfg)
	}
	switch {
	case whyNotKernel == nil:
		d.Kind = meshtypes.DatapathKernel
		d.Why = "the kernel has WireGuard"
		return d, nil
	case inputerr.CodeOf(whyNotKernel) == inputerr.NFTables: // no other data path would start either
		return d, whyNotKernel
	case cfg.Want == meshtypes.DatapathKernel:
		return d, inputerr.KernelDatapath.Errorf("datapath kernel: %w", whyNotKernel)
	}
	d.Why = whyNotKernel.Error()
	return d, hostnet.RemoveWireGuard(cfg.Interface, cfg.Owner)
}

// NoDatapath is ChooseDatapath for a gateway without a TUN device.
func NoDatapath(cfg DatapathConfig) (Datapath, error) {
	if cfg.Want == meshtypes.DatapathKernel {
		return Datapath{}, fmt.Errorf("datapath kernel: want device tun, not %s", cfg.Device)
	}
	return Datapath{}, nil
}

// Undo deletes the interface if ChooseDatapath created it. It is for a start that fails.
func (d Datapath) Undo() error {
	if d.Kind != meshtypes.DatapathKernel || d.Adopted {
		return nil
	}
	return hostnet.RemoveWireGuard(d.link, d.owner)
}

// addKernelInterface creates the kernel's WireGuard interface. found reports that the interface of the last run still
// exists. The error says why the kernel's WireGuard does not support the configuration.
func addKernelInterface(cfg DatapathConfig) (found bool, err error) {
	switch {
	case cfg.Virtual:
		return false, errors.New("the program has a network of its own")
	case cfg.Shaping:
		return false, errors.New("the kernel's WireGuard cannot shape")
	}
	if found, err = hostnet.AddWireGuard(cfg.Interface, cfg.Owner, cfg.MTU); err != nil || found {
		return found, err
	}
	// The kernel's WireGuard shares the gateway's UDP port through nftables rules, which this kernel must support.
	if err := fw.CanSharePort(cfg.Interface); err != nil {
		return false, errors.Join(cmp.Or(CheckFirewall(cfg.Interface), err), hostnet.RemoveWireGuard(cfg.Interface, cfg.Owner))
	}
	return false, nil
}

package core

import (
	"errors"
	"fmt"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/offload"
)

// OffloadMode is the switch of one offload; empty means OffloadAuto.
type OffloadMode string

// The modes of an offload.
const (
	// OffloadAuto uses the offload, except on kernel versions where it is known to lose packets.
	OffloadAuto OffloadMode = "auto"
	// OffloadOn uses the offload on every kernel version, for a kernel that has the fix backported.
	OffloadOn OffloadMode = "on"
	// OffloadOff never uses the offload.
	OffloadOff OffloadMode = "off"
)

// Offload has the switches of the segmentation and receive offloads of Linux. Each saves CPU; turn one
// off if a driver or a hypervisor loses packets with it.
type Offload struct {
	// UDPGSO lets the kernel or the network card segment the batches that are sent.
	UDPGSO OffloadMode
	// UDPGRO lets the kernel coalesce the datagrams that are received.
	UDPGRO OffloadMode
	// TUNGSO lets the kernel pass packets to the TUN interface unsegmented and without checksums.
	TUNGSO OffloadMode
	// TUNGRO coalesces the packets that are written to the TUN interface.
	TUNGRO OffloadMode
}

func (o Offload) check() error {
	var errs []error
	for _, m := range []OffloadMode{o.UDPGSO, o.UDPGRO, o.TUNGSO, o.TUNGRO} {
		if m != "" && m != OffloadAuto && m != OffloadOn && m != OffloadOff {
			errs = append(errs, fmt.Errorf("offload %q: want auto, on or off", m))
		}
	}
	return errors.Join(errs...)
}

func (o Offload) switches() offload.Switches {
	return offload.Switches{
		UDPGSO: offload.Mode(o.UDPGSO),
		UDPGRO: offload.Mode(o.UDPGRO),
		TUNGSO: offload.Mode(o.TUNGSO),
		TUNGRO: offload.Mode(o.TUNGRO),
	}
}

package core

import (
	"errors"
	"fmt"
)

func checkOffload(o Offload) error {
	var errs []error
	for _, m := range []OffloadMode{o.UDPGSO, o.UDPGRO, o.TUNGSO, o.TUNGRO} {
		if m != "" && m != OffloadAuto && m != OffloadOn && m != OffloadOff {
			errs = append(errs, fmt.Errorf("offload %q: want auto, on or off", m))
		}
	}
	return errors.Join(errs...)
}

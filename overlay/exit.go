package overlay

import (
	"errors"
	"fmt"
	"strings"

	"github.com/planetmesh/planetmesh/overlay/internal/records/wire"
)

func (c Config) checkExit() error {
	switch {
	case c.OfferExit && (c.Device != DeviceTUN || c.KeepHost):
		return errors.New("offer exit: it needs nftables: want device tun, without KeepHost")
	case c.ExitNode == "":
		return nil
	case c.OfferExit:
		return errors.New("exit node: an exit sends through its own uplink: want either ExitNode or OfferExit")
	case c.KeepHost && c.Device == DeviceTUN:
		return errors.New("exit node: it needs nftables: want no KeepHost")
	}
	for _, name := range strings.SplitN(c.ExitNode, "/", 2) {
		if err := wire.CheckName(name); err != nil {
			return fmt.Errorf("exit node %q: %w; want SITE or ORGANISATION/SITE", c.ExitNode, err)
		}
	}
	return nil
}

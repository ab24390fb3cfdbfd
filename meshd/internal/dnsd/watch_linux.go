package dnsd

import (
	"context"

	"github.com/vishvananda/netlink"
)

// watchAddresses signals each change of this host's addresses until ctx ends, so that a VRRP address has a listener as
// soon as it arrives. If the subscription fails, the next comparison finds the change.
func watchAddresses(ctx context.Context, changed chan<- struct{}) {
	updates := make(chan netlink.AddrUpdate)
	if netlink.AddrSubscribe(updates, ctx.Done()) != nil {
		return
	}
	for range updates {
		select {
		case changed <- struct{}{}:
		default:
		}
	}
}

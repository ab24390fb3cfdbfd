package flowtrace

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

// maxOverheard bounds the senders of one interface in the result of Overhear.
const maxOverheard = 64

// Overhear listens for a while, and returns the senders of the untagged ARP packets that have arrived on each interface.
// It sends nothing.
func Overhear(ctx context.Context, duration time.Duration) (senders map[string][]netip.Addr, _ error) {
	links, err := net.Interfaces()
	if err != nil {
		return nil, err
	}
	c, err := captureUntaggedARP()
	if err != nil {
		return nil, err
	}
	defer c.close()
	loop.Sleep(ctx, duration)
	senders = make(map[string][]netip.Addr)
	for f := range c.frames {
		at := slices.IndexFunc(links, func(i net.Interface) bool { return i.Index == f.link })
		fromThisHost := f.sentByOneOf(links)
		if at < 0 || f.outgoing || fromThisHost || len(f.data) < arpSize {
			continue
		}
		name := links[at].Name
		sender := netip.AddrFrom4([4]byte(f.data[arpSenderIP:]))
		// ARP probes have no sender (RFC 5227), and a link-local sender belongs to no subnet.
		if sender.IsGlobalUnicast() && len(senders[name]) < maxOverheard && !slices.Contains(senders[name], sender) {
			senders[name] = append(senders[name], sender)
		}
	}
	return senders, ctx.Err()
}

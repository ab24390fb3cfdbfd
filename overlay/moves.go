package overlay

import (
	"context"
	"fmt"
	"net/netip"
	"time"
)

// Others write to where this gateway was until it tells them. A router before it that gets
// another address shows in their answers (package path); here is what the host knows sooner.

// look tells of a move if packets leave this host in another way than at the last look. Only
// who applies the desired state calls it, after the host was read.
func (w *whereabouts) look() {
	h, ok := w.host.(*kernelHost)
	if !ok {
		return
	}
	var uplinks []string
	for _, r := range h.seen().Routes {
		if r.Prefix.Bits() == 0 {
			uplinks = append(uplinks, r.String())
		}
	}
	ways := fmt.Sprint(w.outward(h.candidates()), uplinks)
	if w.ways != "" && w.ways != ways {
		w.moved()
	}
	w.ways = ways
}

const (
	// sleepLook is how often the clock is looked at, and sleepLeast by how much more it must
	// have gone on meanwhile.
	sleepLook  = 500 * time.Millisecond
	sleepLeast = 3 * time.Second
	// sessionSleep is a sleep after which sessions of WireGuard are begun anew. They age by a
	// clock that stands still meanwhile (CLOCK_MONOTONIC, clock_gettime(2)), so the peer ends
	// them sooner than we would; one that only receives is renewed 15 s before its end
	// (WireGuard paper, section 6.2).
	sessionSleep = 15 * time.Second
)

// watchSleep calls woke whenever the wall clock went on and this program did not, until ctx ends.
func watchSleep(ctx context.Context, wall func() time.Time, woke func(time.Duration)) {
	tick := time.NewTicker(sleepLook)
	defer tick.Stop()
	for {
		before := wall()
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		if slept := wall().Sub(before) - sleepLook; slept >= sleepLeast {
			woke(slept)
		}
	}
}

// nat says what lies between this gateway and the others, by where they see it over IPv4.
func (w *whereabouts) nat() NATKind { return natKind(w.roster.observations(), w.isOwn) }

func natKind(observed map[GatewayID]netip.AddrPort, own func(netip.AddrPort) bool) NATKind {
	var kind NATKind
	votes, all := make(map[netip.AddrPort]int), 0
	for _, at := range observed {
		switch {
		case !at.Addr().Is4():
		case own(at):
			kind = NATNone
		default:
			votes[at]++
			all++
		}
	}
	switch {
	case all == 0:
		return kind
	case all == 1:
		return NATUnknown
	case len(votes) == all:
		return NATSymmetric
	}
	return NATCone
}

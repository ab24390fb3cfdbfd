package diagnose

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/mtu"
)

const (
	// smallTimeout is how long a host has to answer a small packet.
	smallTimeout = 2 * time.Second
	// largeTimeout is the timeout of each of the two rounds of large packets. The first round also starts path MTU discovery.
	largeTimeout = 3 * time.Second
)

// usualMTUs are the inner MTUs for an underlay of 1500, 1480, 1440 and 1408 bytes, and the minimum.
var usualMTUs = []int{1420, 1392, 1360, 1328, mtu.Min}

func (s *Service) echo(ctx context.Context, to netip.Addr, size int, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return s.cfg.Network.Echo(ctx, to, size)
}

// largestPassingSize returns the largest size of ping that a host answers: limit, one of usualMTUs, or 0 if the host answers
// only small pings. The caller has checked that the host answers small pings.
func (s *Service) largestPassingSize(ctx context.Context, to netip.Addr, limit int) int {
	if s.echo(ctx, to, limit, largeTimeout) == nil {
		return limit
	}
	// Try all sizes at once. limit gets a second chance, because the first round may have started path MTU discovery.
	// The size 0 is a small ping.
	smaller := slices.DeleteFunc(slices.Clone(usualMTUs), func(n int) bool { return n >= limit })
	sizes := slices.Concat([]int{limit}, smaller, []int{0}) // descending
	passed := inParallel(sizes, func(size int) bool { return s.echo(ctx, to, size, largeTimeout) == nil })
	if i := slices.Index(passed, true); i >= 0 {
		return sizes[i]
	}
	return limit // the host has stopped answering, which says nothing about sizes
}

// mtus sends pings of the device's MTU through the tunnels, and reports the peers that only smaller packets reach.
func (s *Service) mtus(ctx context.Context, up []*record.Record) (out Diagnosis) {
	const noAnswer, unsupported = -1, -2 // results in place of a size
	var silent, lossy []string
	smallest := s.cfg.MTU
	sizes := inParallel(up, func(r *record.Record) int {
		switch err := s.echo(ctx, r.Overlay, 0, smallTimeout); {
		case errors.Is(err, errors.ErrUnsupported):
			return unsupported
		case err != nil:
			return noAnswer
		}
		return s.largestPassingSize(ctx, r.Overlay, s.cfg.MTU)
	})
	for i, size := range sizes {
		switch {
		case size == unsupported:
			out.skip("MTU: this gateway cannot ping without device tun and CAP_NET_RAW")
			return out
		case size == noAnswer:
			silent = append(silent, nameOf(up[i]))
		case size < s.cfg.MTU:
			lossy = append(lossy, nameOf(up[i]))
			smallest = min(smallest, size)
		}
	}
	if len(silent) > 0 {
		out.skip("MTU to %s: no answer to pings through the tunnel; meshd doctor --to NAME says why", list(silent))
	}
	if len(lossy) > 0 {
		out.add(s.blackHole(list(lossy), smallest))
		out.MTU = smallest
	}
	return out
}

// blackHole returns the finding for a path MTU black hole towards to. passes is the result of largestPassingSize.
func (s *Service) blackHole(to string, passes int) finding.Finding {
	f := finding.Finding{
		Check: check.MTU,
		Cause: fmt.Sprintf("small packets reach %s, but those of %d bytes are lost without an ICMP error", to, s.cfg.MTU),
		Fix:   fmt.Sprintf("set \"mtu: %d\" in the configuration, and restart meshd", passes),
	}
	if passes == 0 {
		f.Fix = fmt.Sprintf(
			"not even %d bytes pass: find the link with the low MTU with tracepath, and let ICMP \"packet too big\" pass there", mtu.Min)
	}
	return f
}
